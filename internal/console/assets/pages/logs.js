// The output of a service's instances or a job's tasks. The hosts search it.
import { useEffect, useLayoutEffect, useRef, useState } from "../lib/hooks.js";
import { stream, visible } from "../api.js";
import { href, useParam, useSince } from "../state.js";
import { Card, Chip, Empty, Failure, Filter, Notice, Select, html } from "../ui.js";
import * as fmt from "../format.js";

/**
 * @typedef {{time: string, text?: string, instance?: string, revision?: string, run?: string, task?: number, attempt?: number}} Entry
 * @typedef {{id: string, label: string, link: string}} Process
 * @typedef {{time: number, text: string, process: Process}} Line
 * @typedef {{tailLines: number, follow: boolean, grep?: string, since?: string} & Record<string, unknown>} Request
 * @typedef {object} Log
 * @property {Line[]} lines
 * @property {string[]} skippedHosts
 * @property {boolean} [cut] Earlier lines may exist.
 * @property {boolean} [ended] The hosts have sent all that they will.
 * @property {Error} [error]
 */

const maxLines = 1000;
// A larger service would send more than a browser can follow, so it must be searched, or one of its instances selected.
const maxFollowedInstances = 50;
const periods = [["", "Latest lines"], ["3600", "Last hour"], ["86400", "Last day"], ["604800", "Last 7 days"]];
const exitMark = "[fairlead] process exited: ";

/** @type {Log} */
const emptyLog = { lines: [], skippedHosts: [] };

// plainText removes terminal escape sequences, and characters that reverse the direction of text.
export const plainText = (text = "") => text.replace(/\p{Cc}\[[0-9;?]*[ -/]*[@-~]|[\u202a-\u202e\u2066-\u2069]/gu, "");

/**
 * patternOf returns the RE2 pattern for what the user typed: text in any case, or a pattern between slashes.
 * @param {string} search
 */
const patternOf = (search) => search.match(/^\/(.+)\/$/)?.[1] ?? "(?i)" + search.replace(/[\\.+*?()|[\]{}^$]/g, "\\$&");

/**
 * readLog yields the log after each message of the stream, with its newest lines.
 * @param {string} procedure
 * @param {Request} request
 * @param {(entry: Entry) => Process} processOf
 * @param {AbortSignal} signal
 * @returns {AsyncGenerator<Log>}
 */
async function* readLog(procedure, request, processOf, signal) {
  let log = emptyLog;
  const counts = new Map();
  for await (const { entries = [], skippedHosts = [] } of stream(procedure, request, signal)) {
    const lines = [...log.lines];
    let cut = log.cut;
    for (const entry of entries) {
      const process = processOf(entry);
      lines.push({ time: Date.parse(entry.time), text: plainText(entry.text), process });
      counts.set(process.id, (counts.get(process.id) ?? 0) + 1);
      cut ||= counts.get(process.id) >= request.tailLines;
    }
    lines.sort((a, b) => a.time - b.time);
    log = { lines: lines.slice(-maxLines), skippedHosts: [...new Set([...log.skippedHosts, ...skippedHosts])], cut: cut || lines.length > maxLines };
    yield log;
  }
  yield { ...log, ended: true };
}

/**
 * useLog reads a log, and starts again after an outage.
 * @param {string} procedure
 * @param {Request | null} request
 * @param {(entry: Entry) => Process} processOf
 * @returns {Log & {reload: () => void}}
 */
function useLog(procedure, request, processOf) {
  const [log, setLog] = useState(emptyLog);
  const [reloads, setReloads] = useState(0);
  // Browsers allow six connections to a server, which hidden tabs must not use up.
  const isPaused = !visible.use() && request?.follow;
  useEffect(() => {
    setLog(emptyLog);
    if (!request || isPaused) return;
    const stop = new AbortController();
    let latest = emptyLog;
    let retry = 0;
    const flush = setInterval(() => setLog(latest), 250);
    const read = async () => {
      try {
        for await (const next of readLog(procedure, request, processOf, stop.signal)) latest = next;
      } catch (failure) {
        const error = /** @type {Error & {isOutage?: boolean}} */ (failure);
        latest = { ...latest, error };
        if (error.isOutage && !stop.signal.aborted) retry = setTimeout(read, 5000);
      }
    };
    read();
    return () => {
      stop.abort();
      clearInterval(flush);
      clearTimeout(retry);
    };
  }, [JSON.stringify(request), isPaused, reloads]);
  return { ...log, reload: () => setReloads(reloads + 1) };
}

/**
 * useSelection returns the part of a request that the route's text and period determine. Without them, it follows the log.
 * @param {{latest: number, matching: number}} tail How many lines of each process to ask for.
 * @returns {Request}
 */
function useSelection(tail) {
  const search = useParam("q")[0].trim();
  const since = useSince(useParam("since")[0]);
  if (!search && !since) return { follow: true, tailLines: tail.latest };
  return { follow: false, tailLines: tail.matching, since, grep: search ? patternOf(search) : undefined };
}

/** @param {{lines: Line[]}} props */
function Lines({ lines }) {
  const element = useRef(/** @type {HTMLElement | null} */ (null));
  const atEnd = useRef(true);
  useLayoutEffect(() => {
    if (atEnd.current) element.current?.scrollTo(0, element.current.scrollHeight);
  });
  /** @param {{target: HTMLElement}} event */
  const onScroll = ({ target }) => (atEnd.current = target.scrollTop + target.clientHeight >= target.scrollHeight - 8);
  /** @param {Line} line */
  const row = ({ time, text, process: { id, label, link } }) => {
    const start = label.lastIndexOf("-") + 1; // phones omit the workload's name
    return html`<span class="muted">${fmt.recentTime(time)} <a href=${link} title=${id} tabindex="-1"><span class="wide">${label.slice(0, start)}</span>${label.slice(start)}</a></span> ${text}`;
  };
  return html`
    <div class="log" ref=${element} role="group" aria-label="Log lines" tabindex="0" onScroll=${onScroll}>
      ${lines.map((line) => html`<div key=${line}>${row(line)}</div>`)}
    </div>`;
}

/**
 * @param {Log} log
 * @param {Request} request
 */
function absence({ ended, error }, { follow, grep }) {
  if (error) return null;
  if (!follow && !ended) return html`<p class="empty" aria-busy="true">Searching…</p>`;
  if (!ended) return html`<${Empty} text="No output yet. New lines appear here." />`;
  return html`<${Empty} text=${grep ? "No line matches." : "There is no such output."} />`;
}

/** @param {{log: ReturnType<typeof useLog>, request: Request, tools?: unknown, placeholder?: unknown}} props */
function LogCard({ log, request, tools, placeholder }) {
  const [period, setPeriod] = useParam("since");
  const { lines, skippedHosts, cut, ended, error } = log;
  const options = request.grep ? [["", "All that is kept"], ...periods.slice(1)] : periods;
  const note = request.follow
    ? `${cut ? "Earlier lines are not shown. " : ""}A search covers all that the hosts keep.`
    : lines.length > 0 && (ended ? `${fmt.plural(lines.length, "line")}.` : "The hosts have not finished searching.");
  return html`
    <${Card} title="Logs" note=${note} tools=${html`
      ${tools}
      <${Select} label="Period of the logs" value=${period} onChange=${setPeriod} options=${options} />
      <${Filter} label="Search for text or /pattern/" delay=${500} />
      ${!request.follow && html`<button onClick=${log.reload}>Search again</button>`}`}>
      ${error && html`<${Failure} error=${error} />`}
      ${skippedHosts.length > 0 && html`<${Notice} tone="warn">Lines from these hosts may be missing: ${skippedHosts.join(", ")}<//>`}
      ${cut && !request.follow && html`<${Notice} tone="warn">Only the newest lines are shown. To find earlier ones, narrow the search.<//>`}
      ${lines.length > 0 ? html`<${Lines} lines=${lines} />` : placeholder || absence(log, request)}
    <//>`;
}

/**
 * An instance is named by its revision and the random end of its ID.
 * @param {string} service
 * @returns {(entry: Entry) => Process}
 */
const instanceOf = (service) => ({ revision, instance = "" }) => ({
  id: instance, label: `${revision}/${instance.slice(-4)}`, link: href("services", service, "instances", instance),
});

/**
 * tailFor bounds what a number of processes can send between them.
 * @param {number} processes
 */
const tailFor = (processes) => {
  /** @param {number} most */
  const share = (most) => Math.min(most, Math.ceil((20 * maxLines) / Math.max(processes, 1)));
  return { latest: share(processes === 1 ? maxLines : 100), matching: share(maxLines + 1) };
};

/**
 * ServiceLogs shows the logs that the route selects, or those of a fixed revision.
 * @param {{service: string, status: {health?: {desired?: number}, revisions?: {name: string}[]}, revision?: string}} props
 */
export function ServiceLogs({ service, status, revision: fixedRevision }) {
  const [instance, setInstance] = useParam("instance");
  const [chosenRevision, setRevision] = useParam("revision");
  const [failed, setFailed] = useParam("failed");
  const instances = instance ? 1 : (status.health?.desired ?? 0);
  const selection = useSelection(tailFor(instances));
  const request = { ...selection, service, instance, revision: fixedRevision ?? chosenRevision, previous: Boolean(failed), follow: selection.follow && !failed };
  const isTooLarge = request.follow && instances > maxFollowedInstances;
  const log = useLog("ServiceAPIService/StreamLogs", isTooLarge ? null : request, instanceOf(service));
  const names = new Set([...(status.revisions ?? []).map((r) => r.name).toReversed(), chosenRevision].filter(Boolean));
  const revisions = [["", selection.follow ? "Current revisions" : "All revisions"], ...[...names].map((name) => [name, name])];
  const tools = html`
    <${Chip} value=${instance} onChange=${setInstance} />
    ${!instance && !fixedRevision && html`<${Select} label="Revision" value=${chosenRevision} onChange=${setRevision} options=${revisions} />`}
    <${Select} label="Processes" value=${failed} onChange=${setFailed} options=${[["", "All processes"], ["1", "Those that failed"]]} />`;
  const placeholder = isTooLarge && html`<${Empty} text="This service has over ${maxFollowedInstances} instances. Search its logs, or open one instance." />`;
  return html`<${LogCard} log=${log} request=${request} tools=${tools} placeholder=${placeholder} />`;
}

/**
 * InstanceLogs shows the output of one instance, and how it ended. The hosts know that for as long as they keep the log.
 * @param {{service: string, instance: string}} props
 */
export function InstanceLogs({ service, instance }) {
  const request = { ...useSelection(tailFor(1)), service, instance };
  const log = useLog("ServiceAPIService/StreamLogs", request, instanceOf(service));
  const last = log.lines.at(-1);
  return html`
    ${last?.text.startsWith(exitMark) && html`<${Notice} tone="warn"><b>Its process exited at ${fmt.zonedTime(last.time)}:</b> ${last.text.slice(exitMark.length)}<//>`}
    <${LogCard} log=${log} request=${request} />`;
}

/**
 * JobLogs shows the output of a run. Without one, it shows the job's newest run, and searches all of them.
 * @param {{job: string, run?: string, tasks?: number}} props
 */
export function JobLogs({ job, run, tasks = 1 }) {
  const [task, setTask] = useParam("task");
  const request = { ...useSelection(tailFor(task ? 1 : tasks)), run: run ?? job, task: task || undefined };
  const log = useLog("JobAPIService/StreamRunLogs", request, ({ run: name = "", task: index = 0, attempt = 0 }) => ({
    id: `${name}, task ${index}, attempt ${attempt}`, label: `${run ? "" : name + " "}task ${index}`, link: `${href("jobs", job, name)}?task=${index}`,
  }));
  return html`<${LogCard} log=${log} request=${request} tools=${html`<${Chip} label="task" value=${task} onChange=${setTask} />`} />`;
}
