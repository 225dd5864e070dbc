// Loads koffi and the C library.

import koffi from "#koffi";
import { libraryPath } from "./placement.js";

function usesGlibc(): boolean {
  try {
    koffi.load(null).symbol("gnu_get_libc_version");
    return true;
  } catch {
    return false;
  }
}

/** npm checks the platform only when it installs, and a container's image may copy node_modules from another system. */
function checkPlatform(): void {
  const { cpu, libc } = require("../package.json");
  const [built, actual] = [`${cpu} with ${libc}`, `${process.arch} with ${usesGlibc() ? "glibc" : "musl"}`];
  if (built === actual) return;
  throw new Error(
    `this package dqlitepy is for ${built}, but the process runs on ${actual}. ` +
      "Install the package for this system: `make npm` builds the one for glibc, and `make musl` the one for Alpine",
  );
}

checkPlatform();

export { koffi };
export const library = koffi.load(libraryPath);

/** koffi watches a descriptor with functions of libuv that abort the process in Bun. */
export const canWatchDescriptors = !process.versions.bun;
