# frozen_string_literal: true

# Loads the library of `dqlitepy run` into the copy of SQLite that the gem sqlite3 may contain.
# `run` names this file in RUBYOPT. Nothing is loaded before the program opens its first database.

library = File.join(__dir__, "libdqlitepy_preload.so")
is_loaded = false

# Runs before the gem's own initialize.
loading_first = Module.new do
  define_method(:initialize) do |*arguments, &block|
    unless is_loaded || arguments.first == ":memory:"
      begin
        SQLite3::Database.new(":memory:") do |loader|
          loader.enable_load_extension(true)
          loader.load_extension(library)
        end
      rescue StandardError => e
        warn "dqlitepy: the SQLite of the gem sqlite3 cannot be replicated without --mount: #{e.message}"
      end
      is_loaded = true
    end
    super(*arguments, &block)
  end
  ruby2_keywords(:initialize) if respond_to?(:ruby2_keywords, true)
end

if defined?(SQLite3::Database)
  # The command line's -r comes before RUBYOPT.
  SQLite3::Database.prepend(loading_first)
else
  # Requiring the gem here would choose its version before Bundler does.
  name_of = Module.instance_method(:name)
  TracePoint.new(:class) do |trace|
    if name_of.bind(trace.self).call == "SQLite3::Database"
      trace.self.prepend(loading_first)
      trace.disable
    end
  end.enable
end
