# frozen_string_literal: true

# Answers the requests of a scene with ActiveRecord.

require 'active_record'

ActiveRecord::Base.establish_connection(url: ENV.fetch('DATABASE_URL'), prepared_statements: ARGV[0] == 'prepared')

class Owner < ActiveRecord::Base
end

class Item < ActiveRecord::Base
  belongs_to :owner
end

def rename_get_rollback(name)
  item = nil
  Item.transaction do
    Item.find(1).update!(name:)
    item = Item.find(1)
    raise ActiveRecord::Rollback
  end
  item
end

ACTIONS = {
  'get' => ->(id) { Item.find(id) },
  'list' => ->(*ids) { Item.where(id: ids).order(:id).to_a },
  'join' => ->(time) { Item.joins(:owner).where('added > ?', Time.iso8601(time)).order(:id).pluck('owners.name') },
  'get-in-transaction' => ->(id) { Item.transaction { Item.find(id) } },
  'rename' => ->(name) { Item.find(1).update!(name:) },
  'rename-get-rollback' => method(:rename_get_rollback)
}.freeze

$stdout.sync = true
$stdin.each_line(chomp: true) do |line|
  action, *arguments = line.split("\t")
  p ACTIONS.fetch(action).call(*arguments)
end
