// What runs on this host, and what does that use?
import { useQuery } from "../api.js";
import { href, useParam } from "../state.js";
import { Badge, Card, Empty, Filter, Notice, Page, Prose, Stat, Table, html, loaded } from "../ui.js";
import * as fmt from "../format.js";
import { HostHistory } from "./history.js";

/**
 * The messages as JSON, in which a 64-bit number is a string.
 * @typedef {{milliCpu?: string, memoryBytes?: string}} Usage
 * @typedef {object} HostStatus
 * @property {string} name
 * @property {string} [zone]
 * @property {string} [state]
 * @property {boolean} [connected]
 * @property {boolean} [kubernetes]
 * @property {string} [lastSeenAge]
 * @property {number} [instances]
 * @property {Usage} [usage]
 * @property {string} [milliCpu]
 * @property {string} [reservedMilliCpu]
 * @property {string} [memoryBytes]
 * @property {string} [reservedMemoryBytes]
 * @property {string} [freeBytes]
 * @property {Record<string, string>} [labels]
 * @property {{message: string}} [detail]
 * @property {string} [pausedReason]
 * @property {string} [unschedulableReason]
 * @typedef {{id: string, slot?: string, revision: string, state: string, restarts?: number, detail?: string, exitStatus?: string, usage?: Usage}} Process
 * @typedef {{workload: string, task?: boolean, status: Process}} HostInstance
 */

/** @param {HostStatus} host */
export function hostState({ state, connected, pausedReason }) {
  if (state) return state;
  if (!connected) return "disconnected";
  return pausedReason ? "paused" : "connected";
}

/** @param {HostStatus} host */
export const hostDetail = (host) => host.detail?.message ?? host.pausedReason ?? host.unschedulableReason;

const obviousLabel = /^(topology\.)?kubernetes\.io\/(arch|hostname|os|zone)=/;

/** @param {HostStatus} host */
export const hostLabels = (host) => fmt.labels(host.labels).filter((label) => !obviousLabel.test(label));

/** @param {string | undefined} milli */
const cores = (milli) => fmt.cores(Number(milli ?? 0));

/**
 * Each meter returns what a host's instances use, and how much of the host they have reserved.
 * @type {Record<"CPU" | "Memory", (host: HostStatus) => {used: string, reserved?: string}>}
 */
export const hostMeters = {
  CPU: (h) => ({
    used: h.usage ? cores(h.usage.milliCpu) : fmt.none,
    reserved: h.milliCpu && `${cores(h.reservedMilliCpu)} of ${cores(h.milliCpu)} reserved`,
  }),
  Memory: (h) => ({
    used: h.usage ? fmt.bytes(h.usage.memoryBytes) : fmt.none,
    reserved: h.memoryBytes && `${fmt.bytes(h.reservedMemoryBytes)} of ${fmt.bytes(h.memoryBytes)} reserved`,
  }),
};

/** @param {HostStatus} host */
export const freeDisk = (host) => (host.freeBytes && !host.kubernetes ? fmt.bytes(host.freeBytes) : fmt.none);

/** @param {HostInstance} instance */
const linkOf = ({ workload, task, status }) => (task ? href("jobs", workload, status.revision) : href("services", workload, "instances", status.id));

/** @type {[string, (instance: HostInstance) => unknown, string?][]} */
const columns = [
  ["Instance", (i) => html`<a href=${linkOf(i)} title=${i.status.id}>${i.task ? `task of ${i.status.revision}` : (i.status.slot ?? i.status.id)}</a>`],
  ["Workload", (i) => html`<a href=${href(i.task ? "jobs" : "services", i.workload)}>${i.workload}</a>`, "wide"],
  ["State", (i) => html`<${Badge} state=${i.status.state} />`],
  ["CPU", (i) => i.status.usage && cores(i.status.usage.milliCpu), "number"],
  ["Memory", (i) => i.status.usage && fmt.bytes(i.status.usage.memoryBytes), "number"],
  ["Restarts", (i) => fmt.count(i.status.restarts), "number wide"],
  ["Detail", (i) => i.status.detail ?? i.status.exitStatus, "text wide"],
];

/** @param {{host: HostStatus}} props */
const Summary = ({ host }) => html`
  ${!host.connected && html`<${Notice} tone="warn">The host is disconnected, so this page shows what it last reported.<//>`}
  ${hostDetail(host) && html`<${Notice} tone="warn"><${Prose} text=${fmt.sentence(hostDetail(host))} /><//>`}
  <div class="stats">
    <${Stat} label="Instances" value=${fmt.count(host.instances)} detail="of services and pools" />
    ${Object.entries(hostMeters).map(([name, meter]) => html`<${Stat} label="${name} used by instances" value=${meter(host).used} detail=${meter(host).reserved} />`)}
    <${Stat} label="Free disk" value=${freeDisk(host)} detail="in its state directory" />
  </div>`;

/** @param {{host: string}} props */
export function Host({ host: name }) {
  const list = useQuery("OverviewAPIService/ListHostInstances", { host: name }, { interval: 3 });
  const hosts = useQuery("AdminAPIService/ListHosts", list.data ? {} : null, { interval: 5, maxInterval: 60 });
  const [search] = useParam("q");
  /** @type {HostStatus | undefined} */
  const host = hosts.data?.hosts?.find((/** @type {HostStatus} */ h) => h.name === name);
  /** @param {{instances?: HostInstance[]}} data */
  function table({ instances = [] }) {
    const rows = instances
      .filter((i) => fmt.matches(search, i.workload, i.status.slot, i.status.id, i.status.state))
      .sort((a, b) => Number(b.status.usage?.memoryBytes ?? 0) - Number(a.status.usage?.memoryBytes ?? 0));
    const empty = html`<${Empty} text=${instances.length > 0 ? "No instance matches the filter." : "Nothing runs on this host."} />`;
    return html`<${Table} label="Instances on the host" rows=${rows} rowKey=${(/** @type {HostInstance} */ i) => i.status.id} columns=${columns} empty=${empty} />`;
  }
  const subtitle = host && [host.kubernetes ? "Kubernetes runtime" : host.zone && `zone ${host.zone}`, ...hostLabels(host)].filter(Boolean).join(" · ");
  return html`
    <${Page} title=${name} parents=${[["Hosts", href("infrastructure", "hosts")]]} subtitle=${subtitle} badge=${host && html`<${Badge} state=${hostState(host)} />`}>
      ${host && html`<${Summary} host=${host} />`}
      <${Card} title="Instances and tasks" note="Those that use the most memory come first." tools=${html`<${Filter} label="Filter by name or state" />`}>
        ${loaded(list, table)}
      <//>
      ${host && html`<${HostHistory} host=${name} />`}
    <//>`;
}
