// What did this release change, how was it judged, and why did it fail?
import { useQuery } from "../api.js";
import { href } from "../state.js";
import { Card, Empty, Notice, Page, Prose, Table, html, loaded } from "../ui.js";
import * as fmt from "../format.js";
import { ChangeState, changeTitle, changeTones, releaseLink } from "./changes.js";
import { EventTable, maxEvents } from "./events.js";
import { ServiceLogs, plainText } from "./logs.js";
import { Rollout } from "./rollout.js";
import { RevisionFailures } from "./history.js";

/**
 * @import {Change, FailedRequest, SettingChange} from "./changes.js"
 * @import {Event} from "./events.js"
 * @typedef {{kind?: string, traffic?: {revision: string, percent?: number}[], rollout?: {revision: string, generation?: number, phase: string}}} Status
 */

/** @type {Record<string, string>} */
const headlines = {
  open: "It is in progress", stalled: "It has stalled", done: "It took effect", failed: "It failed",
  blocked: "It is blocked", aborted: "It was aborted", superseded: "A later change replaced it",
};

/** @param {FailedRequest} request */
function impact({ rehearsed, rescued = "0", unrescued = "0", baseline }) {
  if (rehearsed && rescued === "0" && unrescued === "0") return "None. The gateway found this with its own requests, before the revision got traffic.";
  return `${baseline} answered ${fmt.plural(rescued, "failed request")} instead, and ${fmt.plural(unrescued, "failure")} reached clients.`;
}

/** @param {{request: FailedRequest}} props */
const Failing = ({ request }) => html`
  <dt>Failing request</dt>
  <dd>
    ${request.path ? html`<code>${request.method} ${request.path}</code>` : "Requests for several paths"} got <b>${request.status}</b>,${" "}
    where ${request.baseline} answered ${request.baselineStatus}${request.comparisons && `, in ${request.adverse ?? 0} of ${fmt.plural(request.comparisons, "comparison")}`}.
  </dd>
  <dt>Effect on clients</dt><dd>${impact(request)}</dd>`;

/** @param {{service: string, change: Change, next?: Change, status?: Status}} props */
function Verdict({ service, change: { state = "", reason, reasonCode, failedRequest }, next, status }) {
  const serving = status?.traffic?.filter((t) => t.percent).map((t) => `${t.revision} (${t.percent}%)`);
  return html`
    <section class="notice verdict ${changeTones[state]}" aria-label="Verdict">
      <h2>${headlines[state] ?? state}${reasonCode && ` (${fmt.words(reasonCode)})`}.</h2>
      <dl>
        ${reason && html`<dt>Reason</dt><dd><${Prose} text=${reason} /></dd>`}
        ${failedRequest && html`<${Failing} request=${failedRequest} />`}
        ${next && html`
          <dt>Next change</dt>
          <dd><a href=${releaseLink(service, next.generation)}>${changeTitle(next)}</a>${next.by && `, by ${next.by}`}${next.at && `, at ${fmt.zonedTime(next.at)}`}</dd>`}
        ${status && html`<dt>Serving now</dt><dd>${serving?.join(", ") || "No revision has traffic."}</dd>`}
      </dl>
    </section>`;
}

/** @param {string | undefined} value */
const settingValue = (value) => (value ? html`<code>${value}</code>` : html`<span class="muted">unset</span>`);

/** @type {[string, (setting: SettingChange) => unknown, string][]} */
const diffColumns = [["Setting", (s) => s.field, "name"], ["Before", (s) => settingValue(s.before), "name"], ["After", (s) => settingValue(s.after), "name"]];

/**
 * History shows the events of the change's generation, and those of its revision until that was deployed again.
 * @param {{service: string, change: Change, redeploy?: Change}} props
 */
function History({ service, change, redeploy }) {
  const list = useQuery("ServiceAPIService/ListEvents", { service, limit: maxEvents }, { interval: 5 });
  /** @param {Event} event */
  const belongs = ({ generation = 0, revision }) => {
    if (revision && change.revision && revision !== change.revision) return false;
    const isLater = generation > change.generation && generation < (redeploy?.generation ?? Infinity);
    return generation === change.generation || (isLater && Boolean(revision) && revision === change.revision);
  };
  /** @param {{events?: Event[]}} data */
  const table = ({ events = [] }) => html`
    ${(events[0]?.generation ?? Infinity) >= change.generation && change.generation > 1 && html`<${Notice}>Its earlier events are no longer kept.<//>`}
    <${EventTable} events=${events.filter(belongs)} />`;
  return html`<${Card} title="What happened" note="Oldest first.">${loaded(list, table)}<//>`;
}

/** @param {{service: string, change: Change, later: Change[], status?: Status}} props */
function Details({ service, change, later, status }) {
  const { revision, diff, lastLines } = change;
  const redeploy = revision ? later.find((c) => c.revision === revision) : undefined;
  const rollout = status?.rollout;
  const hasRollout = rollout && rollout.revision === revision && !redeploy && rollout.phase !== "Canceled";
  return html`
    <${Verdict} service=${service} change=${change} next=${later[0]} status=${status} />
    ${hasRollout && html`<${Rollout} rollout=${rollout} />`}
    ${revision && !change.failedRequest?.rehearsed && status?.kind !== "pool" && html`<${RevisionFailures} service=${service} revision=${revision} />`}
    <${Card} title="What changed" note="Credentials and the values of variables are not recorded.">
      <${Table} label="What changed" rows=${diff} columns=${diffColumns} empty=${html`<${Empty} text="No setting changed." />`} />
    <//>
    ${lastLines && html`
      <${Card} title="Last output" note="Recorded when it failed.">
        <div class="log" role="group" aria-label="Last output" tabindex="0">${lastLines.map((line) => html`<div>${plainText(line)}</div>`)}</div>
      <//>`}
    ${revision && status && html`<${ServiceLogs} service=${service} status=${status} revision=${revision} />`}
    <${History} service=${service} change=${change} redeploy=${redeploy} />`;
}

/** @param {{service: string, generation: string}} props */
export function Release({ service, generation }) {
  const history = useQuery("ServiceAPIService/ListRevisions", { service }, { interval: 3 });
  const status = useQuery("ServiceAPIService/GetStatus", history.data ? { service, omitInstances: true } : null, { interval: 3 }).data;
  /** @type {Change[]} */
  const changes = history.data?.changes ?? [];
  const change = changes.find((c) => String(c.generation) === generation);
  const parents = [["Services", href()], [service, href("services", service)], ["Releases", href("services", service, "releases")]];
  if (!change) {
    const forgotten = () => html`
      <${Notice}>${service} does not remember this change. It keeps its last 20, and the${" "}
        <a href="${href("audit")}?service=${encodeURIComponent(service)}">audit log</a> has the others.<//>`;
    return html`<${Page} title="Change ${generation}" parents=${parents}>${loaded(history, forgotten)}<//>`;
  }
  const subtitle = [change.by && `By ${change.by}`, change.at && fmt.zonedTime(change.at), `generation ${change.generation}`].filter(Boolean).join(" · ");
  return html`
    <${Page} title=${fmt.capitalized(changeTitle(change))} parents=${parents} subtitle=${subtitle} badge=${html`<${ChangeState} change=${change} />`}>
      <${Details} service=${service} change=${change} later=${changes.filter((c) => c.generation > change.generation)} status=${status} />
    <//>`;
}
