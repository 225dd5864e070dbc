// Replaces koffi in a bundle: only bundlers apply the condition "module" in package.json.
// Otherwise Turbopack stops at koffi's native files, with an error that names no remedy.

import { REMEDY } from "./placement.js";

throw new Error(REMEDY);
