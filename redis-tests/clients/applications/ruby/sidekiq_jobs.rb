# frozen_string_literal: true

# The job queue Sidekiq, with a worker process: plain, scheduled and retried jobs.
#
# Sidekiq takes a job with a plain BRPOP, so it loses the job if the connection breaks before the
# reply, also on Redis. A job runs twice if the producer sends it again after a lost reply. So the
# program checks that faults affect only the jobs in progress.
#
# Not the default: a retry follows after 1 s plus Sidekiq's jitter, instead of 15 s or more.

host, port, directory = ARGV
ENV.update('REDIS_URL' => "redis://#{host}:#{port}", 'APPLICATION_DIRECTORY' => File.expand_path(directory))

require_relative 'parcel_job'
require 'sidekiq/api'

# A test injects at most four faults, and each can affect the job of each of Sidekiq's ten threads.
MOST_AFFECTED = 40
SECONDS_PER_JOB = 10

def until_it_succeeds
  yield
rescue Redis::BaseError => e
  raise unless fault?(e)

  sleep 0.05
  retry
end

def eventually(seconds, &)
  deadline = Time.now + seconds
  sleep 0.02 until (holds = until_it_succeeds(&)) || Time.now > deadline
  holds
end

def lines(name)
  path = File.join(DIRECTORY, name)
  File.exist?(path) ? File.readlines(path, chomp: true) : []
end

def produce(round)
  plain, scheduled, retried = parcels = %w[plain scheduled retried].map { |kind| "#{kind}-#{round}" }
  until_it_succeeds { ParcelJob.perform_in(1, scheduled) }
  [retried, plain].each { |parcel| until_it_succeeds { ParcelJob.perform_async(parcel) } }
  append('rounds', '.') if eventually(SECONDS_PER_JOB) { lines('delivered').include?(plain) }
  parcels
end

def drained?
  [Sidekiq::ScheduledSet, Sidekiq::RetrySet, Sidekiq::Queue].all? { |jobs| jobs.new.size.zero? }
end

log = File.join(DIRECTORY, 'worker.log')
worker = spawn('sidekiq', '--require', File.join(__dir__, 'parcel_job.rb'), %i[out err] => log)
parcels = []
begin
  parcels += produce(parcels.size) until File.exist?(File.join(DIRECTORY, 'stop'))
  abort "jobs are left:\n#{File.readlines(log).last(20).join}" unless eventually(60) { drained? }
  eventually(30) { (parcels - lines('delivered')).empty? }
ensure
  Process.kill('KILL', worker)
  Process.wait(worker)
end

runs = lines('delivered')
lost = (parcels - runs).size
repeated = runs.size - runs.uniq.size
counts = "#{parcels.size} jobs, #{lost} lost, #{repeated} extra runs"
abort "the worker has reported #{lines('errors').uniq}" unless lines('errors').empty?
abort "unexpected jobs: #{runs - parcels}" unless (runs - parcels).empty?
abort counts if [lost, repeated].max > [MOST_AFFECTED, parcels.size / 10].min
puts "Sidekiq #{Sidekiq::VERSION}: #{counts}"
