# frozen_string_literal: true

# The job of sidekiq_jobs.rb, which both the producer and the worker process load.

require 'sidekiq'

# Debian's Sidekiq is older than its Redis client, which would warn at each job.
Redis.silence_deprecations = true

DIRECTORY = ENV.fetch('APPLICATION_DIRECTORY')

def fault?(error)
  error.is_a?(Redis::BaseConnectionError) || error.message.match?(/\A(UNSURE|CLUSTERDOWN|TRYAGAIN|NOREPLICAS)\b/) ||
    (!error.cause.nil? && fault?(error.cause))
end

def append(name, line)
  File.write(File.join(DIRECTORY, name), line, mode: 'a')
end

# Appends a line to a file, which counts the run even if the worker then exits.
class ParcelJob
  include Sidekiq::Job

  FirstAttempt = Class.new(StandardError)

  sidekiq_retry_in { 1 }

  def perform(parcel)
    if parcel.start_with?('retried') && !File.exist?(File.join(DIRECTORY, parcel))
      append(parcel, '')
      raise FirstAttempt
    end
    append('delivered', "#{parcel}\n")
  end
end

Sidekiq.error_handlers << lambda do |error, _context|
  append('errors', "#{error.inspect}\n") unless error.is_a?(ParcelJob::FirstAttempt) || fault?(error)
end
