// Loads koffi and the C library.

import koffi from "koffi";
import { libraryPath } from "./placement.js";

export { koffi };
export const library = koffi.load(libraryPath);

/** koffi watches a descriptor with functions of libuv that abort the process in Bun. */
export const canWatchDescriptors = !process.versions.bun;
