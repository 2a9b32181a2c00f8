// What has happened to this service and its instances?
import { useQuery } from "../api.js";
import { href } from "../state.js";
import { Ago, Badge, Card, Empty, Notice, Prose, Table, html, loaded } from "../ui.js";
import * as fmt from "../format.js";

/**
 * @typedef {{at: string, generation?: number, revision?: string, reason?: string, text: string}} Event
 * @typedef {{at: string, instance: string, to: string, explanation?: string}} Transition
 */

// maxEvents is more than a service keeps.
export const maxEvents = 1000;
export const maxTransitions = 100;

/** @param {unknown[]} transitions */
export const transitionsNote = (transitions = []) => transitions.length >= maxTransitions && `Only the last ${maxTransitions} are shown.`;

/** @type {[string, (event: Event) => unknown, string?][]} */
const eventColumns = [
  ["Time", (e) => html`<time title=${fmt.zonedTime(e.at)}>${fmt.recentTime(e.at)}</time>`],
  ["Reason", (e) => e.reason, "wide"],
  ["Event", (e) => html`<${Prose} text=${e.text} />`, "text"],
];

/** @param {{events?: Event[]}} props */
export const EventTable = ({ events }) => html`
  <${Table} label="Events" rows=${events} pageSize=${20} columns=${eventColumns} empty=${html`<${Empty} text="There are no events." />`} />`;

/** @param {{service: string}} props */
function DeployEvents({ service }) {
  const list = useQuery("ServiceAPIService/ListEvents", { service, limit: maxEvents }, { interval: 3 });
  /** @param {{events?: Event[]}} data */
  const table = ({ events }) => html`<${EventTable} events=${events?.toReversed()} />`;
  return html`<${Card} title="Events" note="Newest first. A service keeps only its latest events.">${loaded(list, table)}<//>`;
}

/** @param {{service: string}} props */
function HealthChanges({ service }) {
  const list = useQuery("DiscoveryAPIService/ListTransitions", { service, limit: maxTransitions }, { interval: 5, maxInterval: 120, timeout: 60 });
  /** @type {[string, (transition: Transition) => unknown, string?][]} */
  const columns = [
    ["Time", (t) => html`<${Ago} time=${t.at} />`],
    ["Instance", (t) => html`<a href=${href("services", service, "instances", t.instance)}>${t.instance}</a>`, "id"],
    ["Verdict", (t) => html`<${Badge} state=${t.to} />`],
    ["Cause", (t) => t.explanation, "text wide"],
  ];
  /** @param {{transitions?: Transition[], incompleteReason?: string}} data */
  const table = ({ transitions = [], incompleteReason }) => html`
    ${incompleteReason && html`<${Notice} tone="warn">Older changes are missing: ${incompleteReason}<//>`}
    <${Table} label="Health changes" rows=${transitions.toReversed()} pageSize=${20} columns=${columns} empty=${html`<${Empty} text="No instance has changed its health." />`} />`;
  return html`<${Card} title="Health changes" note=${transitionsNote(list.data?.transitions)}>${loaded(list, table)}<//>`;
}

/** @param {{service: string, status?: {kind?: string}}} props */
export const Events = ({ service, status }) => html`
  ${status && html`<${DeployEvents} service=${service} />`}
  ${status?.kind !== "pool" && html`<${HealthChanges} service=${service} />`}`;
