// Time-series charts, drawn by uPlot. All charts on a page share their cursor.
import { useEffect, useRef } from "./lib/hooks.js";
import { html } from "./ui.js";
import { useTheme } from "./state.js";
import * as fmt from "./format.js";

// isolatedPoints returns the indexes of the values between two gaps, which a line cannot show.
const isolatedPoints = ({ data }, series) =>
  data[series].flatMap((value, i, all) => (value != null && all[i - 1] == null && all[i + 1] == null ? [i] : []));

// withGaps returns uPlot's columns, with an empty sample between any two that are over maxGap seconds apart.
function withGaps(times, columns, maxGap) {
  const pad = (values, filler) => values.flatMap((value, i) => (times[i + 1] - times[i] > maxGap ? [value, filler(i)] : [value]));
  return [pad(times, (i) => (times[i] + times[i + 1]) / 2), ...columns.map((values) => pad(values, () => null))];
}

// tickLabel returns the time of day of a tick, or its date at midnight.
function tickLabel(time, step) {
  const [date, clock] = fmt.dateTime(1000 * time).split(" ");
  return clock === "00:00:00" ? date.slice(5) : clock.slice(0, step < 60 ? 8 : 5);
}

// drawFlags draws a line for each flag, with its label if the next one leaves room for that.
function drawFlags(u, flags, color) {
  const { ctx, bbox } = u;
  const gap = 3 * devicePixelRatio;
  ctx.save();
  Object.assign(ctx, { font: `${10 * devicePixelRatio}px system-ui, sans-serif`, textAlign: "right", textBaseline: "bottom" });
  let free = Infinity; // the left end of the previous label
  for (const flag of flags.toReversed()) {
    const x = Math.round(u.valToPos(flag.time, "x", true));
    const width = ctx.measureText(flag.label).width;
    const right = Math.min(Math.max(x + width / 2, bbox.left + width), ctx.canvas.width - gap);
    ctx.fillStyle = color(flag.color);
    ctx.fillRect(x, bbox.top, Math.ceil(devicePixelRatio), bbox.height);
    if (right + gap < free) {
      ctx.fillText(flag.label, right, bbox.top);
      free = right - width;
    }
  }
  ctx.restore();
}

// Chart draws series of the form {label, values, color, dashed, stepped} at the given Unix times. color names
// a CSS variable. format turns a value into text. The optional range is [from, to], marks are times at which
// to draw vertical lines, and levels are the only values of a categorical axis. No line joins samples that are
// over maxGap seconds apart. flags are marks of the form {time, label, color}, oldest first.
export function Chart({ label, times, series, format, range, minTop = 0, marks = [], flags = [], levels, maxGap = Infinity, height = 150 }) {
  const [theme] = useTheme();
  const element = useRef();
  const plot = useRef();
  const latest = useRef();
  latest.current = { range, marks, flags, maxGap };
  const data = withGaps(times, series.map((s) => s.values), maxGap);

  useEffect(() => {
    const color = (name) => getComputedStyle(element.current).getPropertyValue("--" + name);
    const axis = { stroke: color("muted"), font: "11px system-ui, sans-serif", ticks: { show: false }, grid: { stroke: color("line"), width: 1 } };
    const atCursor = (toText) => (u, value, i, index) => {
      const isOutdated = latest.current.range?.[1] - u.data[0].at(-1) > latest.current.maxGap;
      if (index == null) value = isOutdated ? null : u.data[i].at(-1);
      return value == null ? fmt.none : toText(value);
    };
    const drawMarks = (u) => {
      u.ctx.fillStyle = color("muted");
      for (const time of latest.current.marks.filter((t) => t >= u.scales.x.min)) {
        u.ctx.fillRect(Math.round(u.valToPos(time, "x", true)), u.bbox.top, 1, u.bbox.height);
      }
    };
    const options = {
      width: element.current.clientWidth, height, padding: [14, 24, 0, 0],
      cursor: { y: false, sync: { key: "page" }, drag: { x: false } },
      scales: {
        x: { range: (u, min, max) => latest.current.range ?? [Math.min(min, max - 120), max] },
        y: { range: (u, min, max) => (levels ? [-0.3, levels.at(-1) + 0.3] : [0, Math.max(1.1 * max, minTop) || 1]) },
      },
      axes: [
        { ...axis, size: 26, space: 70, values: (u, splits, i, space, step) => splits.map((t) => tickLabel(t, step)) },
        { ...axis, size: 72, ...(levels && { splits: () => levels }), values: (u, splits) => splits.map(format) },
      ],
      series: [
        { label: "Time", value: atCursor((t) => fmt.recentTime(1000 * t)) },
        ...series.map((s) => ({
          label: s.label, stroke: color(s.color), width: s.dashed ? 1 : 2, dash: s.dashed && [5, 4], value: atCursor(format),
          points: { show: false, size: 6, fill: color(s.color), filter: isolatedPoints }, ...(s.stepped && { paths: uPlot.paths.stepped({ align: 1 }) }),
        })),
      ],
      hooks: { draw: [drawMarks, (u) => drawFlags(u, latest.current.flags, color)] },
    };
    const u = (plot.current = new uPlot(options, data, element.current));
    const resized = new ResizeObserver(([entry]) => u.setSize({ width: entry.contentRect.width, height }));
    resized.observe(element.current);
    return () => {
      resized.disconnect();
      u.destroy();
    };
  }, [theme, JSON.stringify(series.map((s) => [s.label, s.color]))]);
  useEffect(() => plot.current.setData(data));

  return html`<figure class="chart"><figcaption>${label}</figcaption><div ref=${element} /></figure>`;
}
