# frozen_string_literal: true

# Prints the recording of ActiveRecord's calls.
gem 'activerecord', '~> 6.1.7'
require 'active_record'
require 'json'
require 'pg'

# Keeps each statement that the driver runs, with the texts of its columns.
module Recording
  def executions = @executions ||= []
  def prepare(name, sql) = super.tap { prepared[name] = sql }
  def exec_prepared(name, values) = super.tap { capture(prepared[name], values, _1) }
  def exec_params(sql, values) = super.tap { capture(sql, values, _1) }

  private

  def prepared = @prepared ||= {}

  def capture(sql, values, result)
    decoders = result.type_map
    executions << [sql, values, result.map_types!(PG::TypeMapAllStrings.new).values]
    result.type_map = decoders
  end
end

class Author < ActiveRecord::Base
  has_many :books
end

class Book < ActiveRecord::Base
  belongs_to :author
  has_many :reviews
  has_and_belongs_to_many :tags
end

class Tag < ActiveRecord::Base; end
class Review < ActiveRecord::Base; end

ActiveRecord::Base.establish_connection(adapter: 'postgresql')
driver = ActiveRecord::Base.connection.raw_connection.extend(Recording)
titles = Book.select(:id, :title)
book = Book.find(12)

calls = {
  find: -> { Author.find(9_007_199_254_740_993) },
  uuid: -> { Author.find_by(uid: '00000000-0000-4000-8000-00000000000a', active: true) },
  eager_load: -> { Book.eager_load(:author, :reviews).where(id: 3) },
  pluck: -> { Book.joins(:author).where(authors: { name: "Bob O'Neil" }).pluck(:id, 'authors.id', :title) },
  in_list: -> { titles.where(id: [*2..11]).where.not(status: %w[draft archived]) },
  page: -> { Book.where(status: :published).order(published_at: :desc, id: :asc).limit(3).offset(3) },
  association: -> { book.tags.order(:name) },
  many_to_many: -> { titles.joins(:tags).where(tags: { name: 'lang:rust' }).distinct },
  blank: -> { titles.where(subtitle: [nil, '']).or(titles.where(published_at: nil)) },
  search: -> { titles.where('title ILIKE :text OR subtitle ILIKE :text', text: "%#{Book.sanitize_sql_like('100%')}%") },
  count: -> { Book.where(price: BigDecimal('9.90')..25).count },
  exists: -> { Author.exists?(email: 'nobody@example.com') },
  sum: -> { Book.group(:status).sum(:price) },
  having: -> { Review.group(:book_id).having('COUNT(*) > ?', 2).average(:stars) },
  case: -> { titles.order(Book.arel_table[:status].when('archived').then(1).when('draft').then(2).else(3), :id) },
  subquery: -> { titles.where(author: Author.where(born: ..Date.new(1980, 1, 1))) },
  correlated: -> { titles.where(Review.where('reviews.book_id = books.id').where(stars: 5).arel.exists) },
  missing: -> { Author.where.missing(:books) },
  time_range: -> { titles.where(published_at: Time.utc(2025, 1, 1)...Time.utc(2025, 3, 15, 12, 30)) },
  date_parts: -> { Book.where('EXTRACT(YEAR FROM published_at) = ?', 2025).group('DATE(published_at)').count },
  json_path: -> { titles.where("details ->> 'language' = ?", 'en') },
  json_contains: -> { titles.where('details @> ?', { award: true }.to_json) },
  array: -> { titles.where('formats && ARRAY[?]::text[]', ['ebook', 'large print']) },
  window: -> { titles.select('RANK() OVER (PARTITION BY author_id ORDER BY price DESC)').where(pages: 200..) },
  from: -> { Review.from(Review.where(stars: 4..).order(id: :desc).limit(5), :reviews).distinct.count(:book_id) }
}

calls.each do |call_name, call|
  driver.executions.clear
  # `present?` loads a lazy relation.
  call.call.present?
  driver.executions => [[sql, values, rows]]
  name = "activerecord_#{call_name}"
  puts JSON.generate({ name:, sql:, key: "#{name}:#{JSON.generate(values)}", rows: })
end
