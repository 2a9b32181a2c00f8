// What did the last week look like?
import { useQuery } from "../api.js";
import { href, useParam } from "../state.js";
import { Chart } from "../chart.js";
import { Card, Empty, Notice, Select, Table, html, loaded } from "../ui.js";
import * as fmt from "../format.js";
import { ChangeState, changeTitle, releaseLink } from "./changes.js";
import { Path, Result, logsLink } from "./requests.js";

/**
 * The messages as JSON, in which a 64-bit number is a string.
 * @import {Change} from "./changes.js"
 * @import {Rates, Sample} from "./requests.js"
 * @typedef {{start: string, requests?: Rates, milliCpu?: string, memoryBytes?: string, freeBytes?: string, sizeBytes?: string}} Point
 * @typedef {{start: string, end: string, step: string, points?: Point[], incomplete?: boolean}} Timeline
 * @typedef {{example: Sample, requests?: string, since: string}} FailingPath
 * @typedef {{timeline: Timeline, changes?: Change[], failures?: FailingPath[]}} Reply
 *
 * A measure is one chart. Each of its lines has a label, a color, and a function that returns a point's value.
 * Without a format, the values are bytes.
 * @typedef {{label: string, format?: (value: number) => string, minTop?: number,
 *   lines: [string, string, (point: Point) => number | null][]}} Measure
 */

const hour = 3600;
/** @type {Record<string, [string, number]>} */
const ranges = { "1h": ["Last hour", hour], "6h": ["Last 6 hours", 6 * hour], "1d": ["Last day", 24 * hour], "7d": ["Last week", 168 * hour] };
const polling = { interval: 10, maxInterval: 60 };

/** @param {string | undefined} value */
const number = (value) => (value === undefined ? null : Number(value));

/** @type {Measure[]} */
const trafficMeasures = [
  { label: "Requests per second", format: fmt.rate, minTop: 1, lines: [["Mean", "series1", (p) => p.requests?.requestsPerSecond ?? 0]] },
  {
    label: "Errors", format: fmt.percent, minTop: 0.02,
    lines: [["Failed", "bad-fill", (p) => fmt.errorRatio(p.requests)], ["4xx", "warn-fill", (p) => fmt.clientErrorRatio(p.requests)]],
  },
  {
    label: "Latency", format: fmt.duration,
    lines: [["p50", "series3", (p) => fmt.seconds(p.requests?.p50)], ["p99", "series2", (p) => fmt.seconds(p.requests?.p99)]],
  },
];

/** @type {Measure[]} */
const usageMeasures = [
  { label: "CPU cores", format: fmt.cores, minTop: 100, lines: [["Mean", "series1", (p) => number(p.milliCpu)]] },
  { label: "Memory", lines: [["Highest", "series2", (p) => number(p.memoryBytes)]] },
  { label: "Free disk", lines: [["Lowest", "series3", (p) => number(p.freeBytes)]] },
  { label: "Size", lines: [["Highest", "series3", (p) => number(p.sizeBytes)]] },
];

/** useRange returns the TimelineRange that the page's address selects, and the control that changes it. */
function useRange() {
  const [chosen, choose] = useParam("range", "1h");
  const name = Object.hasOwn(ranges, chosen) ? chosen : "1h";
  const options = Object.entries(ranges).map(([value, [text]]) => [value, text]);
  return { range: { length: ranges[name][1] + "s" }, picker: html`<${Select} label="Range" value=${name} onChange=${choose} options=${options} />` };
}

/** @param {Point[]} points */
const hasTraffic = (points = []) => points.some((p) => p.requests?.requestsPerSecond);

/** @param {Change} change */
const flagOf = ({ at = "", kind = "", revision, state }) => ({
  time: fmt.unixTime(at),
  label: revision ?? kind,
  color: state === "failed" || kind === "auto-rollback" ? "bad" : "muted",
});

/**
 * plotOf returns a chart's properties. Bytes are drawn in their unit, so that the axis has round numbers.
 * @param {Measure} measure
 * @param {Point[]} points
 */
function plotOf({ label, format, minTop, lines }, points) {
  const series = lines.map(([name, color, value]) => ({ label: name, color, values: points.map(value) }));
  if (format) return { key: label, label, format, minTop, series };
  const [unit, size] = series.some((s) => s.values.some((bytes) => Number(bytes) >= 2 ** 31)) ? ["GiB", 2 ** 30] : ["MiB", 2 ** 20];
  return {
    key: label + unit, label, minTop: 1,
    format: (/** @type {number} */ n) => `${+n.toFixed(1)} ${unit}`,
    series: series.map((s) => ({ ...s, values: s.values.map((bytes) => bytes && bytes / size) })),
  };
}

/**
 * Charts draws the measures that have any value.
 * @param {{timeline: Timeline, changes?: Change[]}} props
 */
function Charts({ timeline: { start, end, step, points = [], incomplete }, changes = [] }) {
  const measures = [...(hasTraffic(points) ? trafficMeasures : []), ...usageMeasures.filter((m) => points.some((p) => m.lines[0][2](p) !== null))];
  const seconds = parseFloat(step);
  const range = [fmt.unixTime(start), fmt.unixTime(end)];
  // A point is drawn in the middle of its step, of which the last has not ended.
  const times = points.map((p) => Math.min(fmt.unixTime(p.start) + seconds / 2, range[1]));
  const shared = { times, range, maxGap: 1.5 * seconds, flags: changes.map(flagOf) };
  return html`
    ${incomplete && html`<${Notice} tone="warn">Some of this period is missing: no server was running, or its history is not stored or cannot be read.<//>`}
    ${measures.length === 0 && html`<${Empty} text="Nothing was measured in this period." />`}
    <div class="charts history">
      ${measures.map((measure) => html`<${Chart} ...${shared} ...${plotOf(measure, points)} />`)}
    </div>`;
}

/** @param {Reply | undefined} history */
const stepNote = (history) => history && `Each point covers ${fmt.duration(history.timeline.step)}.`;

/** @param {{service: string, failures?: FailingPath[]}} props */
function FailingPaths({ service, failures }) {
  /** @type {[string, (f: FailingPath) => unknown, string?][]} */
  const columns = [
    ["Path", (f) => html`<${Path} of=${f.example} /><small class="narrow muted">${[f.example.revision, f.example.at && fmt.recentTime(f.example.at)].filter(Boolean).join(", ")}</small>`, "name"],
    ["Result", (f) => html`<${Result} of=${f.example} />`, "phrase"],
    ["Revision", (f) => f.example.revision, "wide"],
    ["Requests", (f) => fmt.count(f.requests), "number"],
    ["From", (f) => fmt.recentTime(f.since).slice(0, -3), "wide"],
    ["Latest", (f) => f.example.at && fmt.recentTime(f.example.at), "wide"],
    ["Its request ID", (f) => logsLink(service, f.example), "wide"],
  ];
  return html`<${Table} label="Failed requests" rows=${failures} pageSize=${10} columns=${columns}
    empty=${html`<${Empty} text="Gateways and node proxies reported no failed request." />`} />`;
}

/** @param {{service: string, changes: Change[]}} props */
function Changes({ service, changes }) {
  /** @type {[string, (c: Change) => unknown, string?][]} */
  const columns = [
    ["Time", (c) => c.at && fmt.recentTime(c.at), "phrase"],
    ["Change", (c) => html`<a href=${releaseLink(service, c.generation)}>${changeTitle(c)}</a>`, "phrase"],
    ["Outcome", (c) => html`<${ChangeState} change=${c} />`],
    ["By", (c) => c.by, "wide"],
    ["Reason", (c) => c.reason, "text wide"],
  ];
  return html`<${Table} label="Changes" rows=${changes.toReversed()} pageSize=${10} columns=${columns} />`;
}

/**
 * History is that of a service, pool or job.
 * @param {{service: string}} props
 */
export function History({ service }) {
  const { range, picker } = useRange();
  const query = useQuery("TimelineAPIService/GetServiceTimeline", { service, range }, polling);
  /** @type {Reply | undefined} */
  const history = query.data;
  return html`
    <${Card} title="History" note=${history && stepNote(history) + (history.changes ? " Vertical lines mark changes." : "")} tools=${picker}>
      ${loaded(query, () => html`<${Charts} timeline=${history?.timeline} changes=${history?.changes} />`)}
    <//>
    ${history && (history.failures || hasTraffic(history.timeline.points)) && html`
      <${Card} title="Failed requests" note="In this period, the most frequent first."><${FailingPaths} service=${service} failures=${history.failures} /><//>`}
    ${history?.changes && html`<${Card} title="Changes" note="In this period, newest first."><${Changes} service=${service} changes=${history.changes} /><//>`}`;
}

/** @param {{service: string, revision: string}} props */
export function RevisionFailures({ service, revision }) {
  const query = useQuery("TimelineAPIService/GetServiceTimeline", { service, revision, range: { length: ranges["7d"][1] + "s" } }, polling);
  return html`
    <${Card} title="Failed requests" note="Those that ${revision} failed in the last week." tools=${html`<a href="${href("services", service, "history")}?range=1d">Charts</a>`}>
      ${loaded(query, (/** @type {Reply} */ { failures }) => html`<${FailingPaths} service=${service} failures=${failures} />`)}
    <//>`;
}

/** @param {{title: string, procedure: string, subject: object, tools?: unknown}} props */
function UsageHistory({ title, procedure, subject, tools }) {
  const { range, picker } = useRange();
  const query = useQuery(procedure, { ...subject, range }, polling);
  return html`
    <${Card} title=${title} note=${stepNote(query.data)} tools=${html`${tools}${picker}`}>
      ${loaded(query, (/** @type {Reply} */ { timeline }) => html`<${Charts} timeline=${timeline} />`)}
    <//>`;
}

/** @param {{host: string}} props */
export const HostHistory = ({ host }) => html`<${UsageHistory} title="History" procedure="TimelineAPIService/GetHostTimeline" subject=${{ host }} />`;

/** @param {{volumes: string[]}} props */
export function VolumeHistory({ volumes }) {
  const [volume, choose] = useParam("volume", volumes[0]);
  const chooser = html`<${Select} label="Volume" value=${volume} onChange=${choose} options=${[...new Set([...volumes, volume])].map((name) => [name, name])} />`;
  return html`<${UsageHistory} title="History of a volume" procedure="TimelineAPIService/GetVolumeTimeline" subject=${{ volume }} tools=${chooser} />`;
}
