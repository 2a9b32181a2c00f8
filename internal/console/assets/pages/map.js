// Who calls whom, and where do calls fail?
import { useQuery } from "../api.js";
import { Graph } from "../graph.js";
import { href, isPhone, useParam } from "../state.js";
import { Card, Empty, Filter, Notice, Omitted, Page, Table, errorTone, html, loaded } from "../ui.js";
import * as fmt from "../format.js";

/**
 * @import {Node} from "../graph.js"
 * @typedef {{caller: string, callerIsWorkload?: boolean, callee: string, requestsPerSecond?: number, errorsPerSecond?: number}} Call
 * @typedef {(workload: string) => string} LinkOf
 */

// More nodes would make the map unreadable.
const maxNodes = 30;

/** @param {Call} call */
const callerName = ({ caller }) => (caller === "gateway/*" ? "gateways" : caller);

/** @param {Call} call */
const errorRatio = ({ errorsPerSecond, requestsPerSecond = 0 }) => (errorsPerSecond === undefined ? null : errorsPerSecond / requestsPerSecond);

/**
 * firstCalls returns the calls between the first maxNodes callers and callees.
 * @param {Call[]} calls
 */
function firstCalls(calls) {
  const names = new Set();
  return calls.filter(({ caller, callee }) => {
    const added = [caller, callee].filter((name) => !names.has(name));
    if (names.size + added.length > maxNodes) return false;
    added.forEach((name) => names.add(name));
    return true;
  });
}

/**
 * nodesOf describes the ends of the drawn calls. A service's figures are those of all the calls to it.
 * @param {Call[]} drawn
 * @param {Call[]} all
 * @param {LinkOf} linkOf
 */
function nodesOf(drawn, all, linkOf) {
  /** @type {Map<string, Node>} */
  const nodes = new Map();
  for (const call of drawn) {
    nodes.set(call.caller, { id: call.caller, label: callerName(call), detail: "caller", link: call.callerIsWorkload ? linkOf(call.caller) : undefined });
  }
  const byCallee = Map.groupBy(all, (call) => call.callee);
  for (const [name, incoming] of byCallee) {
    if (!nodes.has(name) && !drawn.some((call) => call.callee === name)) continue;
    const requests = incoming.reduce((sum, call) => sum + (call.requestsPerSecond ?? 0), 0);
    const ratio = incoming.reduce((sum, call) => sum + (call.errorsPerSecond ?? 0), 0) / requests;
    const detail = `${fmt.callRate(requests)}/s${ratio > 0 ? `, ${fmt.percent(ratio)} errors` : ""}`;
    nodes.set(name, { id: name, label: name, detail, link: linkOf(name), tone: errorTone(ratio) });
  }
  return [...nodes.values()];
}

/** @param {{calls: Call[], all: Call[], linkOf: LinkOf}} props */
function Drawing({ calls, all, linkOf }) {
  const drawn = firstCalls(calls);
  const edges = drawn.map((call) => ({
    from: call.caller, to: call.callee, tone: errorTone(errorRatio(call)),
    width: 1 + Math.log10(1 + (call.requestsPerSecond ?? 0)) / 2,
    title: `${callerName(call)} calls ${call.callee}: ${fmt.callRate(call.requestsPerSecond)}/s`,
  }));
  return html`
    <${Graph} label="Map of calls" nodes=${nodesOf(drawn, all, linkOf)} edges=${edges} perRow=${isPhone.use() ? 2 : 7} />
    <${Omitted} count=${calls.length - drawn.length} noun="quieter pair">The table has them. To draw a service's calls, filter by its name.<//>`;
}

/**
 * @param {LinkOf} linkOf
 * @returns {[string, (call: Call) => unknown, string?][]}
 */
const columns = (linkOf) => [
  ["Caller", (c) => (c.callerIsWorkload ? html`<a href=${linkOf(c.caller)}>${c.caller}</a>` : callerName(c))],
  ["Callee", (c) => html`<a href=${linkOf(c.callee)}>${c.callee}</a>`, "name"],
  ["Req/s", (c) => fmt.callRate(c.requestsPerSecond), "number"],
  ["Errors", (c) => html`<span class=${errorTone(errorRatio(c))}>${fmt.percent(errorRatio(c))}</span>`, "number"],
];

export function CallMap() {
  const list = useQuery("OverviewAPIService/ListCalls", {}, { interval: 5, maxInterval: 60 });
  /** @type {{name: string}[]} */
  const jobs = useQuery("JobAPIService/ListJobs", {}, { interval: 30 }).data?.jobs ?? [];
  const [search] = useParam("q");
  /** @type {LinkOf} */
  const linkOf = (workload) => href(jobs.some((job) => job.name === workload) ? "jobs" : "services", workload);
  /** @param {{calls?: Call[], omitted?: number, hidden?: boolean}} data */
  function content({ calls: all = [], omitted, hidden }) {
    const calls = all.filter((call) => fmt.matches(search, callerName(call), call.callee));
    const absence = all.length > 0 ? "No call matches the filter." : `No ${hidden ? "other " : ""}calls were reported.`;
    return html`
      ${hidden && html`<${Notice}>Calls to and from workloads that your roles do not cover are not shown.<//>`}
      <${Card} title="Map" note="Arrows lead from callers to callees. They are dashed where calls fail.">
        ${calls.length > 0 ? html`<${Drawing} calls=${calls} all=${all} linkOf=${linkOf} />` : html`<${Empty} text=${absence} />`}
      <//>
      ${calls.length > 0 && html`
        <${Card} title="Callers and callees" note="Those with the most errors come first.">
          <${Table} label="Calls" rows=${calls} rowKey=${(/** @type {Call} */ c) => `${c.caller} ${c.callee}`} pageSize=${30} columns=${columns(linkOf)} />
          <${Omitted} count=${omitted} noun="quieter pair">Each service's page lists all of its own.<//>
        <//>`}`;
  }
  return html`
    <${Page} title="Calls" subtitle="Requests through gateways and calls by name, in about the last 30 seconds." actions=${html`<${Filter} label="Filter by name" />`}>
      ${loaded(list, content)}
    <//>`;
}
