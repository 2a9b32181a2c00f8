// Who changed what?
import { useQuery } from "../api.js";
import { route, setParam } from "../state.js";
import { Badge, Card, Chip, Conditions, Empty, Filter, Page, Table, html, loaded } from "../ui.js";
import * as fmt from "../format.js";
import { ChangeState, changeDetails, changeTitle, releaseLink } from "./changes.js";

/**
 * @import {Change} from "./changes.js"
 * @typedef {object} AuditRecord
 * @property {string} id
 * @property {string} time
 * @property {string} actor
 * @property {string} action
 * @property {string} result
 * @property {string} [reason]
 * @property {string} [address]
 * @property {string} [service]
 * @property {string} [object]
 * @property {string} [request]
 * @property {number} [count]
 * @property {Change} [change]
 */

/** @param {AuditRecord} record */
const objectOf = (record) => [record.service, record.object].filter(Boolean).join(" ") || null;

/**
 * A change has a state, and a page, for as long as its service remembers it.
 * @param {AuditRecord} record
 */
function changeOf({ service = "", change }) {
  if (!change) return undefined;
  const title = change.state ? html`<a href=${releaseLink(service, change.generation)}>${changeTitle(change)}</a>` : changeTitle(change);
  return html`<p>${title} <${ChangeState} change=${change} /></p>${changeDetails(change)}`;
}

/** @type {[string, (record: AuditRecord) => unknown, string?][]} */
const columns = [
  ["Time", (r) => fmt.dateTime(r.time), "wide"],
  ["Action", (r) => html`
    ${r.action}${(r.count ?? 0) > 1 && ` ×${r.count}`} <span class="narrow">${objectOf(r)}</span>
    <small class="muted narrow">${fmt.dateTime(r.time)} · ${r.actor}</small>`, "phrase"],
  ["Actor", (r) => html`<span title=${r.address}>${r.actor}</span>`, "wide"],
  ["Object", objectOf, "wide"],
  ["Result", (r) => html`<${Badge} state=${r.reason ?? r.result} tone=${r.result === "ok" ? "good" : "bad"} />`],
  ["Change", changeOf, "text wide"],
  ["Request", (r) => ((r.request?.length ?? 0) > 2 ? html`<details><summary>Show</summary><code>${r.request}</code></details>` : null), "name wide"],
];

/**
 * setFilter returns to the first page, because the position in another list means nothing.
 * @param {string} name
 * @returns {(value: string) => void}
 */
const setFilter = (name) => (value) => {
  setParam("page", "");
  setParam(name, value);
};

/**
 * TimeField edits a time in the browser's zone. The route has it in UTC, so that a link means the same to everyone.
 * @param {{label: string, param: string, value?: string}} props
 */
function TimeField({ label, param, value }) {
  /** @param {{target: HTMLInputElement}} event */
  const onChange = ({ target }) => setFilter(param)(target.value && new Date(target.value).toISOString());
  const local = value ? fmt.dateTime(value).slice(0, -3).replace(" ", "T") : "";
  return html`<label class="row muted">${label}<input type="datetime-local" defaultValue=${local} onChange=${onChange} /></label>`;
}

export function Audit() {
  const { q: search, service, actor, since, until, page } = Object.fromEntries(route.use().params);
  const request = { search, service, actor, since, until, pageToken: page, limit: 50 };
  const list = useQuery("AuditAPIService/ListAuditRecords", request, { interval: 5, maxInterval: 120, timeout: 60 });
  const tools = html`
    <${Chip} value=${service} onChange=${setFilter("service")} />
    <${Chip} value=${actor} onChange=${setFilter("actor")} />
    <${TimeField} label="From" param="since" value=${since} />
    <${TimeField} label="Before" param="until" value=${until} />
    <${Filter} label="Action, user, service or result" delay=${500} onChange=${setFilter("q")} />`;
  /** @param {{records?: AuditRecord[], problem?: object, nextPageToken?: string}} data */
  const table = ({ records, problem, nextPageToken }) => html`
    <${Conditions} list=${problem && [problem]} tone="warn" />
    <${Table} label="Audit records" rows=${records} rowKey=${(/** @type {AuditRecord} */ r) => r.id} columns=${columns}
      empty=${html`<${Empty} text="There are no matching records${nextPageToken ? " on this page" : ""}." />`} />
    ${(page || nextPageToken) && html`
      <p class="more row">
        ${page && html`<button onClick=${() => setParam("page", "")}>Newest</button>`}
        ${nextPageToken && html`<button onClick=${() => setParam("page", nextPageToken)}>Older</button>`}
      </p>`}`;
  return html`
    <${Page} title="Audit log" subtitle="Changes and denied calls from the console, the CLI and the API.">
      <${Card} title="Records" tools=${tools}>${loaded(list, table)}<//>
    <//>`;
}
