// Which requests is this service getting, and which of them fail?
import { useQuery } from "../api.js";
import { href, useParam } from "../state.js";
import { Card, Chip, Empty, Select, Stat, Table, errorTone, html, loaded } from "../ui.js";
import * as fmt from "../format.js";

/**
 * The messages as JSON, in which a 64-bit number is a string.
 * @typedef {{requestsPerSecond?: number, errorsPerSecond?: number, clientErrorsPerSecond?: number, p50?: string, p99?: string}} Rates
 * @typedef {{method?: string, pattern?: string, caller?: string, requests?: string, failed?: string, rescued?: string, rates?: Rates,
 *   statuses?: {status: string, requests?: string}[]}} Group
 * @typedef {{at?: string, caller?: string, method?: string, pattern?: string, status: string, reason?: string, failed?: boolean,
 *   revision?: string, rescuedFrom?: string, instance?: string, duration?: string, requestId?: string}} Sample
 * @typedef {{window: string, total?: Group, paths?: Group[], callers?: Group[], failures?: Sample[]}} Summary
 */

const statusOptions = [["", "All statuses"], ["failed", "Failed or rescued"], ["5xx", "5xx"], ["4xx", "4xx"], ["3xx", "3xx"], ["2xx", "2xx"]];

/** @param {{of: Group | Sample}} props */
export const Path = ({ of: { method, pattern } }) => (pattern ? html`<code>${method} ${pattern}</code>` : html`<span class="muted">other paths</span>`);

/** @param {{of: Sample}} props */
export const Result = ({ of: { status, failed, reason, rescuedFrom } }) => html`
  <b class=${failed ? "bad" : "warn"}>${status}</b>
  ${reason && html`<small class="muted">from the proxy: ${reason}</small>`}
  ${rescuedFrom && html`<small class="muted">rescued from ${rescuedFrom}</small>`}`;

/**
 * logsLink leads to the lines that mention a request.
 * @param {string} service
 * @param {Sample} sample
 */
export function logsLink(service, { requestId, at }) {
  if (!requestId || !at) return undefined;
  const search = new URLSearchParams({ q: requestId, since: String(7 * 24 * 3600) });
  return html`<a href="${href("services", service, "logs")}?${search}" title="Search the logs for this ID">${requestId}</a>`;
}

/** @param {{of: Group}} props */
function Errors({ of: { rates, rescued } }) {
  const ratio = fmt.errorRatio(rates);
  return html`<span class=${errorTone(ratio)}>${fmt.percent(ratio)}</span>${rescued && html`<small class="muted">${fmt.count(rescued)} rescued</small>`}`;
}

/** @type {[string, (group: Group) => unknown, string][]} */
const groupColumns = [
  ["Per second", (g) => fmt.callRate(g.rates?.requestsPerSecond), "number"],
  ["Errors", (g) => html`<${Errors} of=${g} />`, "number"],
  ["p50", (g) => fmt.duration(g.rates?.p50), "number wide"],
  ["p99", (g) => fmt.duration(g.rates?.p99), "number wide"],
  ["Statuses", (g) => fmt.some((g.statuses ?? []).map((s) => `${s.status} (${fmt.count(s.requests)})`), 4), "wide"],
];

/**
 * @param {string} service
 * @returns {[string, (sample: Sample) => unknown, string?][]}
 */
const failureColumns = (service) => [
  ["Time", (r) => r.at && fmt.recentTime(r.at), "phrase"],
  ["Path", (r) => html`<${Path} of=${r} />`, "name"],
  ["Result", (r) => html`<${Result} of=${r} />`, "phrase"],
  ["Duration", (r) => fmt.duration(r.duration), "number wide"],
  ["Revision", (r) => r.instance && html`<a href=${href("services", service, "instances", r.instance)} title=${r.instance}>${r.revision ?? r.instance}</a>`, "wide"],
  ["Caller", (r) => r.caller, "wide"],
  ["Request ID", (r) => logsLink(service, r), "wide"],
];

/** @param {{summary: Summary}} props */
function Totals({ summary: { window, total = {} } }) {
  const ratio = fmt.errorRatio(total.rates);
  return html`
    <div class="stats">
      <${Stat} label="Requests" value=${fmt.count(total.requests)} detail="ended within ${fmt.duration(window)}" />
      <${Stat} label="Errors" value=${fmt.percent(ratio)} tone=${errorTone(ratio)}
        detail="${fmt.count(total.failed)} failed${total.rescued ? `, ${fmt.count(total.rescued)} rescued` : ""}" />
      <${Stat} label="Latency, p50" value=${fmt.duration(total.rates?.p50)} detail="of whole responses" />
      <${Stat} label="Latency, p99" value=${fmt.duration(total.rates?.p99)} detail="of whole responses" />
    </div>`;
}

/** @param {{service: string}} props */
export function Requests({ service }) {
  const [status, setStatus] = useParam("status");
  const [path, setPath] = useParam("path");
  const [caller, setCaller] = useParam("caller");
  const query = useQuery("RequestAPIService/GetRequestSummary", { service, filter: { statuses: status ? [status] : [], path, caller } });
  const filters = html`
    <${Chip} value=${path} onChange=${setPath} /><${Chip} value=${caller} onChange=${setCaller} />
    <${Select} label="Status" value=${status} onChange=${setStatus} options=${statusOptions} />`;
  /** @param {Record<string, string>} added */
  const narrowedTo = (added) => `${href("services", service, "requests")}?${new URLSearchParams(Object.entries({ status, path, caller, ...added }).filter(([, v]) => v))}`;
  /** @param {Group} g */
  const pathCell = (g) => (g.pattern ? html`<a href=${narrowedTo({ path: g.pattern })}><${Path} of=${g} /></a>` : html`<${Path} of=${g} />`);
  /** @param {Group} g */
  const callerCell = (g) => (g.caller ? html`<a href=${narrowedTo({ caller: g.caller })}>${g.caller}</a>` : html`<span class="muted">other callers</span>`);
  const noRequests = html`<${Empty} text="No ${status || path || caller ? "such " : ""}request ended at a gateway or node proxy in the last minute." />`;
  /** @type {Summary | undefined} */
  const summary = query.data;
  return html`
    ${summary && html`<${Totals} summary=${summary} />`}
    <${Card} title="Requests by path" note="Through gateways and node proxies. A * stands for an identifier." tools=${filters}>
      ${loaded(query, () => html`
        <${Table} label="Requests by path" rows=${summary?.paths} pageSize=${15} columns=${[["Path", pathCell, "name"], ...groupColumns]} empty=${noRequests} />`)}
    <//>
    ${summary?.callers && html`
      <${Card} title="Requests by caller">
        <${Table} label="Requests by caller" rows=${summary.callers} pageSize=${10} columns=${[["Caller", callerCell, "name"], ...groupColumns]} />
      <//>`}
    ${summary && html`
      <${Card} title="Recent failures" note="A sample, newest first." tools=${html`<a href="${href("services", service, "history")}?range=1d">Earlier failures</a>`}>
        <${Table} label="Recent failures" rows=${summary.failures} pageSize=${15} columns=${failureColumns(service)}
          empty=${html`<${Empty} text="The leader has no recent failure to show." />`} />
      <//>`}`;
}
