// Time series of the values that the console has polled. The broker keeps no history.

import { useEffect, useLayoutEffect, useRef } from "../vendor/hooks.js";
import uPlot from "../vendor/uplot.js";
import { html } from "./components.js";
import { clock, timeOfDay } from "./format.js";

const HEIGHT = 150;
const WINDOW_S = 300;
const WINDOW_S_MIN = 30;
/** Samples that are further apart are not connected. A slow request delays the next one by up to 30 seconds. */
const GAP_S = 40;
/** The same limit for the first sample after a view is opened again. */
const REOPENED_GAP_S = 5;
const HISTORIES_MAX = 50;

/** The rows `[time, ...values]` of each chart, which outlive its view. */
const histories = new Map();

export const themeColor = (name) => getComputedStyle(document.documentElement).getPropertyValue(`--${name}`);

function record(id, time, values, gapS) {
  const rows = (histories.get(id) ?? []).filter((row) => row[0] > time - WINDOW_S);
  const previous = rows.at(-1)?.[0];
  if (time - previous > gapS) rows.push([previous + 1, ...values.map(() => null)]);
  if (previous === undefined || time > previous) rows.push([time, ...values]);
  histories.delete(id);
  histories.set(id, rows);
  if (histories.size > HISTORIES_MAX) histories.delete(histories.keys().next().value);
  return rows;
}

/** The indexes of the samples that no line connects. They are drawn as points. */
function isolatedSamples(plot, series) {
  const values = plot.data[series];
  return [...values.keys()].filter((at) => values[at] != null && values[at - 1] == null && values[at + 1] == null);
}

function options(labels, format, isBinary, floor) {
  const axis = {
    stroke: () => themeColor("muted"),
    font: "11px system-ui, sans-serif",
    ticks: { show: false },
    grid: { stroke: () => themeColor("border"), width: 1 },
  };
  const line = (label, index) => ({
    label,
    width: 2,
    stroke: () => themeColor(`series-${index}`),
    fill: index === 0 ? () => `${themeColor("series-0")}18` : undefined,
    points: { show: false, size: 6, fill: () => themeColor(`series-${index}`), filter: isolatedSamples },
  });
  const incrs = isBinary ? Array.from({ length: 50 }, (_, exponent) => 2 ** exponent) : undefined;
  return {
    width: 0,
    height: HEIGHT,
    padding: [8, 28, 0, 0],
    legend: { show: false },
    cursor: { y: false, drag: { x: false, y: false } },
    scales: {
      x: { range: (plot) => [Math.min(plot.data[0][0], plot.data[0].at(-1) - WINDOW_S_MIN), plot.data[0].at(-1)] },
      y: { range: (_plot, _min, max) => [0, Math.max(floor, max * 1.15)] },
    },
    axes: [
      { ...axis, grid: { show: false }, size: 24, space: 80, values: (_, ticks) => ticks.map((s) => timeOfDay(s * 1000)) },
      { ...axis, size: 72, incrs, values: (_, ticks) => ticks.map((value) => format(value)) },
    ],
    series: [{}, ...labels.map(line)],
  };
}

/**
 * Adds `values`, one for each label, to the history `id` whenever `time` (in milliseconds) changes.
 * The vertical axis extends at least to `floor`, and has ticks at powers of two if `isBinary`.
 */
export function Chart({ id, title, labels, time, values, format, isBinary, floor = 4 }) {
  const container = useRef();
  const plot = useRef();
  const recorded = useRef();

  useLayoutEffect(() => {
    const element = container.current;
    const chart = new uPlot(
      options(labels, format, isBinary, floor),
      [[time / 1000], ...labels.map(() => [null])],
      element,
    );
    // The tooltip shows the sample under the pointer.
    chart.over.addEventListener("mousemove", () => {
      const [seconds, ...sample] = chart.data.map((column) => column[chart.cursor.idx]);
      const lines = labels.map((label, index) => `${label}: ${format(sample[index])}`);
      chart.over.title = seconds ? [clock(seconds * 1000), ...lines].join("\n") : "";
    });
    const observer = new ResizeObserver(() => chart.setSize({ width: element.clientWidth, height: HEIGHT }));
    observer.observe(element);
    plot.current = chart;
    return () => {
      observer.disconnect();
      chart.destroy();
    };
  }, [id]);

  useEffect(() => {
    const numbers = values.map((value) => (value == null ? null : Number(value)));
    const rows = record(id, time / 1000, numbers, recorded.current === id ? GAP_S : REOPENED_GAP_S);
    recorded.current = id;
    plot.current.setData(rows[0].map((_, column) => rows.map((row) => row[column])));
  }, [id, time]);

  const entry = (label, index) => html`<span class="series-${index}">${label} <b>${format(values[index])}</b></span>`;
  return html`
    <figure class="chart">
      <figcaption>
        <h3>${title}</h3>
        ${labels.map(entry)}
      </figcaption>
      <div class="plot" ref=${container} aria-hidden="true"></div>
    </figure>
  `;
}
