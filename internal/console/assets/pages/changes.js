// Who changed this service, and how did that end?
import { useQuery } from "../api.js";
import { Ago, Badge, Card, Empty, Prose, Table, html, loaded } from "../ui.js";

/**
 * @typedef {{field: string, before?: string, after?: string}} SettingChange
 * @typedef {object} Change A ServiceChange message.
 * @property {number} generation
 * @property {string} kind
 * @property {string} [by]
 * @property {string} [at]
 * @property {string} [summary]
 * @property {SettingChange[]} [diff]
 * @property {string} [state]
 * @property {string} [revision]
 * @property {string} [reason]
 */

/** @type {Record<string, string>} */
const tones = { open: "info", stalled: "warn", blocked: "warn", done: "good", failed: "bad" };

/** @param {SettingChange} setting */
const settingLine = ({ field, before = "unset", after = "unset" }) => html`<div><small>${field}: <code>${before}</code> → <code>${after}</code></small></div>`;

/** @param {{change: Change}} props */
export const ChangeSummary = ({ change }) => html`<div>${change.summary ?? change.kind}</div>${change.diff?.map(settingLine)}`;

/** @param {{change: Change}} props */
export function ChangeOutcome({ change: { state, revision, reason } }) {
  return state && html`<${Badge} state=${state} tone=${tones[state] ?? ""} /> ${revision}${reason && html`<div><small><${Prose} text=${reason} /></small></div>`}`;
}

/** @type {[string, (change: Change) => unknown, string?][]} */
const columns = [
  ["Generation", (c) => c.generation, "number wide"],
  ["Time", (c) => html`<${Ago} time=${c.at} />`],
  ["By", (c) => c.by, "wide"],
  ["Change", (c) => html`<${ChangeSummary} change=${c} />`, "text"],
  ["Outcome", (c) => html`<${ChangeOutcome} change=${c} />`, "text"],
];

/** @param {{service: string}} props */
export function Changes({ service }) {
  const history = useQuery("ServiceAPIService/ListRevisions", { service }, { interval: 3 });
  /** @param {{changes?: Change[]}} data */
  const table = ({ changes = [] }) => html`
    <${Table} label="Changes" rows=${changes.toReversed()} pageSize=${10} columns=${columns} empty=${html`<${Empty} text="No changes are recorded." />`} />`;
  return html`<${Card} title="Changes">${loaded(history, table)}<//>`;
}
