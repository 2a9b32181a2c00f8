// What was released or changed, by whom, and how did that end?
import { useScoped } from "../actions.js";
import { useQuery } from "../api.js";
import { href, useParam, useSince } from "../state.js";
import { Badge, Card, Empty, Filter, Notice, Omitted, Page, Prose, Select, Table, html, loaded } from "../ui.js";
import * as fmt from "../format.js";

/**
 * @typedef {{field: string, before?: string, after?: string}} SettingChange
 * @typedef {object} FailedRequest
 * @property {string} [method]
 * @property {string} [path]
 * @property {string} [status]
 * @property {string} [baseline]
 * @property {string} [baselineStatus]
 * @property {number} [adverse]
 * @property {number} [comparisons]
 * @property {string} [rescued]
 * @property {string} [unrescued]
 * @property {boolean} [rehearsed]
 * @typedef {object} Change A ServiceChange message.
 * @property {number} generation
 * @property {string} kind
 * @property {string} [by]
 * @property {string} [at]
 * @property {string} [summary]
 * @property {SettingChange[]} [diff]
 * @property {string} [state]
 * @property {string} [revision]
 * @property {string} [reasonCode]
 * @property {string} [reason]
 * @property {FailedRequest} [failedRequest]
 * @property {string[]} [lastLines]
 * @typedef {{workload: string, change: Change}} Row
 */

/** @type {Record<string, string>} */
export const changeTones = { open: "info", stalled: "warn", blocked: "warn", done: "good", failed: "bad", aborted: "warn" };

const maxSettingLines = 3;

/**
 * @param {string} service
 * @param {number} generation
 */
export const releaseLink = (service, generation) => href("services", service, "releases", String(generation));

/** @param {{change: Change}} props */
export const ChangeState = ({ change: { state } }) => state && html`<${Badge} state=${state} tone=${changeTones[state] ?? ""} />`;

/** @param {SettingChange} setting */
const settingLine = ({ field, before = "unset", after = "unset" }) => html`<small>${field}: <code>${before}</code> → <code>${after}</code></small>`;

/**
 * changeDetails shows why a change failed, and its first settings. The others are on its own page, if it still has one.
 * @param {Change} change
 */
export function changeDetails({ reason, diff = [], state }) {
  const shown = state ? diff.slice(0, maxSettingLines) : diff;
  if (!reason && diff.length === 0) return undefined;
  return html`
    ${reason && html`<p><${Prose} text=${reason} /></p>`}
    ${shown.map(settingLine)}
    ${shown.length < diff.length && html`<small class="muted">and ${fmt.plural(diff.length - shown.length, "more setting")}</small>`}`;
}

/** @param {Change} change */
export const changeTitle = ({ kind, revision, summary }) => (kind === "deploy" && revision ? `deploy of ${revision}` : (summary ?? kind));

/** @param {{rows: Row[], showWorkload?: boolean, empty: string}} props */
function ChangeTable({ rows, showWorkload, empty }) {
  /** @type {[string, (row: Row) => unknown, string?][]} */
  const columns = [
    ["Change", ({ workload, change }) => html`
      <a href=${releaseLink(workload, change.generation)}>${showWorkload && html`<b>${workload}</b>: `}${changeTitle(change)}</a>
      <small class="muted narrow">${change.at && fmt.dateTime(change.at)} · ${change.by}</small>`, "name"],
    ["Outcome", ({ change }) => html`<${ChangeState} change=${change} />`],
    ["Time", ({ change }) => change.at && fmt.dateTime(change.at), "wide"],
    ["By", ({ change }) => change.by, "wide"],
    ["Details", ({ change }) => changeDetails(change), "text wide"],
  ];
  return html`<${Table} label="Changes" rows=${rows} rowKey=${(/** @type {Row} */ r) => `${r.workload}/${r.change.generation}`} columns=${columns} empty=${html`<${Empty} text=${empty} />`} />`;
}

/**
 * ServiceChanges lists what one service remembers.
 * @param {{service: string}} props
 */
export function ServiceChanges({ service }) {
  const history = useQuery("ServiceAPIService/ListRevisions", { service }, { interval: 3 });
  /** @param {{changes?: Change[]}} data */
  const table = ({ changes = [] }) => html`
    <${ChangeTable} rows=${changes.map((change) => ({ workload: service, change })).toReversed()} empty="No changes are recorded." />
    <${Omitted} count=${(changes.at(-1)?.generation ?? 0) - changes.length} noun="earlier change">
      See the <a href="${href("audit")}?service=${encodeURIComponent(service)}">audit log</a>.
    <//>`;
  return html`<${Card} title="Releases and other changes">${loaded(history, table)}<//>`;
}

const periods = [["86400", "Last day"], ["604800", "Last 7 days"], ["2592000", "Last 30 days"], ["all", "All that is kept"]];

// Releases lists the changes of all services and pools.
export function Releases() {
  const [search] = useParam("q");
  const [period, setPeriod] = useParam("since", "604800");
  const list = useQuery("OverviewAPIService/ListChanges", { since: useSince(period), search: search.trim(), limit: 200 }, { interval: 3, maxInterval: 60 });
  /** @param {{changes?: Row[], omitted?: number, incomplete?: string[]}} data */
  const table = ({ changes = [], omitted, incomplete }) => html`
    ${incomplete && html`
      <${Notice}>Older changes of ${fmt.some(incomplete, 5)} may be missing. The <a href=${href("audit")}>audit log</a> has all of them.<//>`}
    <${ChangeTable} rows=${changes} showWorkload empty=${search ? "No change in this period matches the filter." : "Nothing was changed in this period."} />
    <${Omitted} count=${omitted} noun="earlier change">Use the filter to find them.<//>`;
  const tools = html`
    <${Select} label="Period" value=${period} onChange=${setPeriod} options=${periods} />
    <${Filter} label="Service, user or outcome" delay=${300} />`;
  return html`
    <${Page} title="Releases" subtitle="Deploys, rollbacks and other changes of ${useScoped() ? "the services and pools that your roles cover" : "services and pools"}.">
      <${Card} title="Changes" note="Newest first. Those of jobs and deleted services are in the audit log." tools=${tools}>${loaded(list, table)}<//>
    <//>`;
}
