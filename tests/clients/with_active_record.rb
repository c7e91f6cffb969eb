# Runs ActiveRecord's migrations and models on the empty database in DATABASE_URL.

require "active_record"
require "tmpdir"

# A pool has five connections by default, and Rails applications raise that to their number of threads.
ActiveRecord::Base.establish_connection(url: ENV.fetch("DATABASE_URL"), pool: 7)
ActiveRecord::Migration.verbose = false

MIGRATION = <<~RUBY
  class CreateTasks < ActiveRecord::Migration[6.1]
    def change
      create_table :tasks do |t|
        t.string :name, index: { unique: true }
        t.integer :owner
        t.interval :length
        t.datetime :due_at
      end
      while_migrating
    end
  end
RUBY

class Task < ActiveRecord::Base
  attribute :length, :interval
end

def connection = ActiveRecord::Base.connection

def check(actual, expected)
  raise "expected #{expected.inspect}, got #{actual.inspect}" unless actual == expected
end

def raises(kind)
  yield
rescue kind
  nil
else
  raise "expected #{kind}"
end

# Each thread holds a connection of its own, and all six have connected before the first one begins.
def in_six_threads
  connected = Concurrent::CyclicBarrier.new(6)
  threads = 6.times.map do |me|
    Thread.new { ActiveRecord::Base.connection_pool.with_connection { connected.wait(60) && yield(me) } }
  end
  threads.each { |thread| thread.abort_on_exception = true }.map(&:value)
end

Dir.mktmpdir do |directory|
  File.write("#{directory}/1_create_tasks.rb", MIGRATION)
  migrations = ActiveRecord::MigrationContext.new(directory, ActiveRecord::SchemaMigration)
  # The migrator holds an advisory lock, which must keep a second deployment out.
  lock = ActiveRecord::Migrator.new(:up, [], ActiveRecord::SchemaMigration).send(:generate_migrator_advisory_lock_id)
  Object.define_method(:while_migrating) { check connection.get_advisory_lock(lock), false }
  migrations.migrate
  check migrations.current_version, 1
  check [connection.get_advisory_lock(lock), connection.release_advisory_lock(lock)], [true, true]
end

DUE = Time.utc(2030, 1, 2, 3, 4, 5)
Task.insert_all!(6.times.map { |me| { id: 100 + me, name: "task #{me}", owner: me, length: (90 + me).minutes, due_at: DUE } })

# ActiveRecord sets intervalstyle when it connects, and reads an interval in any other style as nil.
def check_task(task, me) = check([task.name, task.length.to_i, task.due_at], ["task #{me}", (90 + me) * 60, DUE])

in_six_threads do |me|
  # All connections name their statements a1, a2 and so on. Each thread prepares these in another order.
  finders = [-> { Task.find(100 + me) }, -> { Task.find_by(owner: me) }, -> { Task.find_by(name: "task #{me}") }].rotate(me)
  20.times { finders.each { |finder| check_task finder.call, me } }
  check connection.get_advisory_lock(me), true
  finders.each { |finder| check_task finder.call, me }
  check connection.release_advisory_lock(me), true
end
check in_six_threads { connection.get_advisory_lock(50) }.count(true), 1
check in_six_threads { connection.release_advisory_lock(50) }.count(true), 1

# ActiveRecord keeps 1,000 statements, and drops older ones with DEALLOCATE.
1010.times { |n| check connection.exec_query("select $1::int + #{n}", "sum", [[nil, 1]], prepare: true).rows, [[n + 1]] }

# ActiveRecord prepares a statement again when Postgres says that its columns have changed.
connection.add_column :tasks, :note, :text, default: "new"
in_six_threads { |me| check Task.find(100 + me)[:note], "new" }

in_six_threads do |me|
  10.times do |n|
    task = Task.transaction do
      Task.lock.find(100).then { |counter| counter.update!(owner: counter.owner + 1) }
      raises(ActiveRecord::RecordNotUnique) { Task.transaction(requires_new: true) { Task.create!(id: 100) } }
      Task.create!(name: "step #{me} #{n}")
    end
    check connection.select_value("select currval('tasks_id_seq')"), task.id
    check task.reload.name, "step #{me} #{n}"
  end
end
check Task.find(100).owner, 60
