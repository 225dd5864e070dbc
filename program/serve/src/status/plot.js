// Draws series of the node's recent history. The legend shows the newest values, or those under the pointer.

import { duration, make, number, show } from "./status-view.js";

const HEIGHT = 180;
const MARGIN = { top: 12, right: 6, bottom: 22, left: 52 };
/** The plot covers the shortest of these periods that holds the history, in seconds. */
const PERIODS = [60, 180, 360, 900];

function linearScale(values) {
  const most = Math.max(3, ...values);
  const decade = 10 ** Math.floor(Math.log10(most / 3));
  const step = [1, 2, 5, 10].find((factor) => factor * decade * 4 >= most) * decade;
  const steps = Math.ceil(most / step);
  return { ticks: Array.from({ length: steps + 1 }, (_, at) => at * step), share: (value) => value / (steps * step) };
}

function logarithmicScale(values) {
  const powers = (values.length ? values : [0.0001, 0.1]).map((value) => Math.log10(Math.max(value, 1e-6)));
  const low = Math.floor(Math.min(...powers));
  const high = Math.max(low + 2, Math.ceil(Math.max(...powers)));
  return {
    ticks: Array.from({ length: high - low + 1 }, (_, at) => Number(`1e${low + at}`)),
    share: (value) => (Math.log10(Math.max(value, 1e-6)) - low) / (high - low),
  };
}

export const RATE = { scale: linearScale, format: number };
export const SECONDS = { scale: logarithmicScale, format: duration };

/** Returns a function that draws a history into the element `id`. `series` maps the keys of its points to their labels. */
export function plot(id, series, unit) {
  const element = document.getElementById(id);
  const keys = Object.keys(series);
  let [points, note, pointer] = [[], null, null];

  function draw() {
    const width = element.clientWidth;
    const [left, right, top, bottom] = [MARGIN.left, width - MARGIN.right, MARGIN.top, HEIGHT - MARGIN.bottom];
    const period = PERIODS.find((seconds) => seconds >= (points[0]?.age_seconds ?? 0)) ?? PERIODS.at(-1);
    const scale = unit.scale(points.flatMap((point) => keys.map((key) => point[key])).filter((value) => value != null));
    const x = (age) => Math.max(left, right - ((right - left) * age) / period);
    const y = (value) => bottom - (bottom - top) * scale.share(value);
    const distance = (point) => Math.abs(x(point.age_seconds) - pointer);
    const pointed = pointer == null ? null : points.toSorted((a, b) => distance(a) - distance(b))[0];
    const shown = pointed ?? points.at(-1);

    const grid = scale.ticks.flatMap((tick) => [
      make("line", { x1: left, x2: right, y1: y(tick), y2: y(tick) }),
      make("text", { x: left - 6, y: y(tick) + 4, "text-anchor": "end" }, unit.format(tick)),
    ]);
    const times = [3, 2, 1, 0].map((third) => {
      const age = (period * third) / 3;
      const anchor = { 3: "start", 0: "end" }[third] ?? "middle";
      return make("text", { x: x(age), y: HEIGHT - 5, "text-anchor": anchor }, age ? `−${duration(age)}` : "now");
    });
    const lines = keys.map((key, at) => {
      // An interval without a value breaks the line. "h0" makes a single point visible.
      const step = (point, n) => `${points[n - 1]?.[key] == null ? "M" : "L"}${x(point.age_seconds)} ${y(point[key])}h0`;
      return make(`path.series-${at}`, { d: points.map((point, n) => (point[key] == null ? "" : step(point, n))).join("") });
    });
    const cursor = pointed && make("line.cursor", { x1: x(pointed.age_seconds), x2: x(pointed.age_seconds), y1: top, y2: bottom });
    const values = keys.map((key) => (shown?.[key] == null ? "–" : unit.format(shown[key])));
    const legend = keys.map((key, at) => make(`span.series-${at}`, {}, `${series[key]} `, make("b", {}, values[at])));
    const label = keys.map((key, at) => `${series[key]}: ${values[at]}`).join(", ");
    show(
      id,
      make("div.legend", {}, legend),
      make("svg", { role: "img", "aria-label": label }, grid, times, lines, cursor),
      note && make("p.note", {}, note),
    );
  }

  element.addEventListener("pointermove", (event) => {
    pointer = event.clientX - element.getBoundingClientRect().left;
    draw();
  });
  element.addEventListener("pointerleave", () => {
    pointer = null;
    draw();
  });
  addEventListener("resize", draw);
  return (history, text) => {
    [points, note] = [history, text];
    draw();
  };
}
