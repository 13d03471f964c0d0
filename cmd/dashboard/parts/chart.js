// Curves over time, drawn by uPlot.

import { times } from "../format.js";
import { html, useEffect, useRef } from "../preact.js";

const HEIGHT_PX = 170;
/** The shortest time that the axis spans. */
const SPAN_MS_MIN = 60_000;
/** Points further apart than this are not joined: nothing is known between them. */
const GAP_MS = 35_000;

/** @typedef {{ lines: [string, string][], unit: (value: number) => string }} Look field and name of each line */

/** @param {HTMLElement} box @param {Look} look @returns {import("uplot").Options} */
function options(box, { lines, unit }) {
  // A canvas cannot use variables of the style sheet, so an element resolves them.
  const colour = (name) => () => {
    box.style.outlineColor = `var(--${name})`;
    return getComputedStyle(box).outlineColor;
  };
  const axis = { stroke: colour("muted"), font: "11px system-ui, sans-serif", ticks: { show: false } };
  // Without a pointer on the chart, the legend shows the newest point.
  const legend = (format) => (plot, _, series, index) => {
    const value = plot.data[series][index ?? plot.data[0].length - 1];
    return typeof value === "number" ? format(value) : "–";
  };
  const clock = (_, splits, __, ___, step) =>
    splits.map((ms) => times(ms).local.slice(-8, step < 60_000 ? undefined : -3));
  return {
    width: box.clientWidth,
    height: HEIGHT_PX,
    ms: 1,
    legend: { markers: { stroke: (_, series) => `var(--series-${series - 1})` } },
    cursor: { y: false, drag: { x: false } },
    scales: {
      x: { range: (_, min, max) => [Math.min(min, max - SPAN_MS_MIN), max] },
      y: { range: (_, __, max) => [0, Math.max(4, 1.1 * max)] },
    },
    axes: [
      { ...axis, grid: { show: false }, size: 26, space: 80, values: clock },
      {
        ...axis,
        grid: { stroke: colour("line"), width: 1 },
        size: 88,
        space: 36,
        values: (_, splits) => splits.map(unit),
      },
    ],
    series: [
      { label: "Time", value: legend((ms) => `${times(ms).local} (${times(ms).utc})`) },
      ...lines.map(([, label], index) => ({
        label,
        stroke: colour(`series-${index}`),
        dash: index ? [6, 3] : undefined,
        width: 2,
        points: { show: false },
        value: legend(unit),
      })),
    ],
  };
}

/** @param {Look & { points: Point[] }} _ */
export function Chart({ points, lines, unit }) {
  const box = useRef(/** @type {HTMLElement | null} */ (null));
  const plot = useRef(/** @type {import("uplot") | null} */ (null));
  useEffect(() => {
    const element = /** @type {HTMLElement} */ (box.current);
    const chart = (plot.current = new uPlot(options(element, { lines, unit }), [[], ...lines.map(() => [])], element));
    const resizes = new ResizeObserver(() => chart.setSize({ width: element.clientWidth, height: HEIGHT_PX }));
    resizes.observe(element);
    const ended = new AbortController();
    addEventListener("themechange", () => chart.redraw(), ended);
    matchMedia("(prefers-color-scheme: dark)").addEventListener("change", () => chart.redraw(), ended);
    return () => {
      ended.abort();
      resizes.disconnect();
      chart.destroy();
    };
  }, []);
  useEffect(() => {
    const all = points.flatMap((point, index) =>
      point.ms - points[index - 1]?.ms > GAP_MS ? [{ ms: point.ms - 1 }, point] : [point],
    );
    plot.current?.setData([
      all.map(({ ms }) => ms),
      ...lines.map(([field]) => all.map((point) => point[field] ?? null)),
    ]);
  }, [points]);
  return html`<div class="chart" ref=${box} />`;
}
