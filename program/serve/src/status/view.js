// Builds elements and formats numbers. Strings become text nodes and are never parsed as markup.

const SVG = new Set(["svg", "line", "path", "text"]);

/** Creates an element. `kind` is a tag, optionally with classes: "div.card.tile". Children that are null or false are left out. */
export function make(kind, attributes, ...children) {
  const [tag, ...classes] = kind.split(".");
  const element = SVG.has(tag) ? document.createElementNS("http://www.w3.org/2000/svg", tag) : document.createElement(tag);
  element.classList.add(...classes.filter(Boolean));
  for (const [name, value] of Object.entries(attributes)) {
    // The content security policy forbids the attribute, but not the property.
    if (name === "style") Object.assign(element.style, value);
    else element.setAttribute(name, value);
  }
  element.append(...children.flat().filter((child) => child != null && child !== false));
  return element;
}

/** Replaces the content of the element `id`, unless it is unchanged, so that a selection of text survives an update. */
export function show(id, ...children) {
  const old = document.getElementById(id);
  const fresh = make("div", {}, ...children).childNodes;
  const isSame = fresh.length === old.childNodes.length && [...fresh].every((node, at) => node.isEqualNode(old.childNodes[at]));
  if (!isSame) old.replaceChildren(...fresh);
}

export function number(value) {
  return value.toLocaleString("en", value < 100 ? { maximumSignificantDigits: 2 } : { maximumFractionDigits: 0 });
}

export function count(value, one, many = `${one}s`) {
  return `${number(value)} ${value === 1 ? one : many}`;
}

export function size(bytes) {
  const power = Math.min(4, Math.floor(Math.log2(Math.max(bytes, 1)) / 10));
  return `${number(bytes / 1024 ** power)} ${["B", "KiB", "MiB", "GiB", "TiB"][power]}`;
}

export function duration(seconds) {
  const units = [[172800, 86400, "days"], [7200, 3600, "h"], [120, 60, "min"], [1, 1, "s"], [0.001, 0.001, "ms"], [-Infinity, 1e-6, "µs"]];
  const [, length, unit] = units.find(([from]) => seconds >= from);
  return `${number(seconds / length)} ${unit}`;
}

/** Formats milliseconds since 1970 as `dqlitepy restore --time` takes them. */
export function time(milliseconds) {
  return new Date(milliseconds).toISOString().replace(/\.\d+/, "");
}
