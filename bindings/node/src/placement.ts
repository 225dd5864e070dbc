// Finds the C library beside the package's code. Each entry point imports this file first, so that a bundle fails here.

export const REMEDY =
  "dqlitepy cannot be bundled, because it has native files. Give esbuild --external:dqlitepy, " +
  'or set serverExternalPackages: ["dqlitepy"] in the configuration of Next.js, and deploy the whole package in node_modules';

function locate(): string {
  try {
    // In a bundle that is an ES module, `require` itself fails. Tracers recognize this form of a path, and copy the file.
    const path = require("node:path").join(__dirname, "../libdqlitepy.so.0");
    require("node:fs").accessSync(path);
    return path;
  } catch (cause) {
    throw new Error(`libdqlitepy.so.0 is missing. ${REMEDY}`, { cause });
  }
}

export const libraryPath = locate();
