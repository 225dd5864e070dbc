// Finds the C library beside the package's code. Each entry point imports this file first, so that a bundle fails here.

function locate(): string {
  let cause: unknown;
  try {
    // In a bundle that is an ES module, `require` itself fails. Tracers recognize this form of a path, and copy the file.
    const path = require("node:path").join(__dirname, "../libdqlitepy.so.0");
    require("node:fs").accessSync(path);
    return path;
  } catch (error) {
    cause = error;
  }
  throw new Error(
    "dqlitepy cannot find its file libdqlitepy.so.0. The package cannot be bundled: give esbuild --external:dqlitepy, " +
      'or set serverExternalPackages: ["dqlitepy"] in the configuration of Next.js, and deploy it in node_modules',
    { cause },
  );
}

export const libraryPath = locate();
