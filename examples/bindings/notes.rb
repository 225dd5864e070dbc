# A member of a cluster with Ruby's Fiddle:   ruby notes.rb 'file:notes.db?dir=data&address=127.0.0.1:9001'
# It stores the words of each input line in one transaction. The line "list" prints all of them.
require "fiddle/import"
require "monitor"

module C
  extend Fiddle::Importer
  dlload ENV.fetch("DQLITEPY_LIBRARY", "libdqlitepy.so.0")
  File.foreach(File.join(__dir__, "../../include/dqlitepy_ffi.h")) do |line| # copy it with this file
    case line
    when /^enum \{ DQLITEPY_(\w+) = (\d+)/ then const_set($1, $2.to_i)
    when /^typedef ([\w ]+) (\w+);/ then typealias($2, $1)
    when /^typedef .*?\(\*(\w+)\)/ then typealias($1, "void *")
    when /^(.*\));$/ then extern($1.sub("(void)", "()"))
    end
  end
end

# A session has one transaction, so threads that share this object take turns. A monitor does the job of
# dqlitepy_session_run_transaction here, because `break`, `throw` and Thread#kill would jump out of its callback.
class Database < Monitor
  def initialize(uri)
    super()
    @session, = outputs { |out| C.dqlitepy_open(uri, out) }
  end

  # Runs one statement with texts for its parameters, and returns the texts in its first column.
  def run(sql, *values)
    synchronize do
      # An error that the block has rescued may have ended its transaction, and this statement would then commit alone.
      raise @failure if @failure
      statement, used = outputs { |out, tail| C.dqlitepy_session_prepare(@session, sql, sql.bytesize, out, tail) }
      raise ArgumentError, "more than one statement" if used < sql.rstrip.bytesize
      values.each.with_index(1) { |value, at| check C.dqlitepy_statement_bind_text(statement, at, value, value.bytesize) }
      rows, = outputs { |out| C.dqlitepy_statement_query(statement, out) }
      result = []
      while check(C.dqlitepy_rows_step(rows)) == C::ROW
        text, size = outputs { |*out| C.dqlitepy_rows_column_text(rows, 0, *out) } # borrowed, and without a NUL
        result << (Fiddle::Pointer.new(text)[0, size].force_encoding("UTF-8") unless text.zero?)
      end
      result
    rescue => error
      @failure = error if @in_block
      raise
    ensure
      C.dqlitepy_rows_close(rows) if rows
      C.dqlitepy_statement_finalize(statement) if statement
    end
  end

  # Commits all of the block or nothing. After C::UNKNOWN it may be committed, so look before you repeat it.
  def transaction
    synchronize do
      run("BEGIN IMMEDIATE")
      begin
        @in_block = true
        yield
        committed = run("COMMIT")
      ensure
        @in_block = @failure = nil
        C.dqlitepy_session_rollback(@session) unless committed
      end
    end
  end

  def close = synchronize { C.dqlitepy_session_close(@session) }

  private def check(code)
    return code if [C::OK, C::ROW, C::DONE].include?(code)
    message = @session ? C.dqlitepy_handle_last_error(@session) : C.dqlitepy_last_error
    raise "code #{code}: #{message.to_s.force_encoding("UTF-8") unless message.null?}"
  ensure
    C.dqlitepy_free(message) if message
  end

  # Returns what the block's call writes into its one or two output parameters.
  private def outputs
    Fiddle::Pointer.malloc(16, Fiddle::RUBY_FREE) do |out|
      check yield(out, out + 8)
      out[0, 16].unpack("QQ")
    end
  end
end

def answer(db, line)
  db.run("CREATE TABLE IF NOT EXISTS note (text TEXT NOT NULL)") # not at the start, when other hosts may still be down
  return db.run("SELECT text FROM note ORDER BY rowid").join(" ") if line == "list"
  db.transaction { line.split.each { |word| db.run("INSERT INTO note VALUES (?)", word) } }
  "ok"
rescue => error # it must not end the process, because the cluster needs its node
  "failed: #{error.message}"
end

db = Database.new(ARGV[0] || abort("usage: notes.rb URI"))
begin
  %w[INT TERM].each { |signal| trap(signal, "EXIT") }
  $stdout.sync = true
  $stdin.set_encoding("UTF-8").each_line(chomp: true) { |line| puts answer(db, line) }
ensure
  db.close
  abort C.dqlitepy_last_error.to_s unless C.dqlitepy_shutdown == C::OK # a leader hands over first
end
