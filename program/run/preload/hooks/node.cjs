// Loads the library of `dqlitepy run` into the copies of SQLite that better-sqlite3 and node:sqlite contain.
// `run` names this file in NODE_OPTIONS. Nothing is loaded before the program opens its first database.
"use strict";

const path = require("path");
const { syncBuiltinESMExports } = require("module");

const LIBRARY = path.join(__dirname, "libdqlitepy_preload.so");

/**
 * Returns a class that behaves like `Database`, and calls `load` before the first connection is opened.
 * @param {Function} Database
 * @param {(parameters: unknown[]) => void} load
 * @returns {Function}
 */
function loadingFirst(Database, load) {
  let isLoaded = false;
  return new Proxy(Database, {
    construct(target, parameters, newTarget) {
      if (!isLoaded) {
        try {
          load(parameters);
          isLoaded = true;
        } catch (error) {
          console.error(`dqlitepy: the SQLite of ${Database.name} cannot be replicated without --mount: ${error.message}`);
        }
      }
      return Reflect.construct(target, parameters, newTarget);
    },
  });
}

// The native module, not the package, is wrapped, so that bundled programs are covered too.
const dlopen = process.dlopen;
process.dlopen = function (module, file, ...rest) {
  const result = dlopen.call(this, module, file, ...rest);
  const Database = /better[-_]sqlite3/.test(file) && module.exports.Database;
  if (Database) {
    module.exports.Database = loadingFirst(Database, () => {
      // File, name as given, anonymous, read-only, must exist, timeout, logger, content.
      const loader = new Database(":memory:", ":memory:", true, false, false, 0, null, null);
      loader.loadExtension(LIBRARY);
      loader.close();
    });
  }
  return result;
};

/** @returns {{ DatabaseSync: Function } | undefined} node:sqlite, if this Node.js has it */
function builtinSqlite() {
  // It warns that it is experimental, which a program that does not use it should not print.
  const emitWarning = process.emitWarning;
  process.emitWarning = () => {};
  try {
    return require("node:sqlite");
  } catch {
    return undefined;
  } finally {
    process.emitWarning = emitWarning;
  }
}

const sqlite = builtinSqlite();
if (sqlite) {
  const { DatabaseSync } = sqlite;
  sqlite.DatabaseSync = loadingFirst(DatabaseSync, () => {
    const loader = new DatabaseSync(":memory:", { allowExtension: true });
    loader.loadExtension(LIBRARY);
    loader.close();
  });
  syncBuiltinESMExports();
}
