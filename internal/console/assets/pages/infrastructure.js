// Hosts, gateways, certificates, probers, sources and sinks.
import { useQuery } from "../api.js";
import { href, useParam } from "../state.js";
import { Badge, Card, Conditions, Empty, Filter, Notice, Omitted, Page, Prose, Table, Tabs, html, loaded, observed, toneOf } from "../ui.js";
import * as fmt from "../format.js";
import { certificates } from "./certificates.js";
import { freeDisk, hostDetail, hostLabels, hostMeters, hostState } from "./host.js";

const connection = (x) => (x.connected ? "connected" : "disconnected");
const lastSeen = ["Last seen", (x) => (x.connected ? "now" : x.lastSeenAge && fmt.duration(x.lastSeenAge) + " ago"), "number wide"];
const problems = ["Problems", (x) => x.problems?.map((p) => html`<p><b>${p.reason}</b> ${p.subject} <${Prose} text=${fmt.sentence(p.message) + " " + (p.remedy ?? "")} /></p>`), "text wide"];
const labelList = (labels) => labels[0] && labels.map((label) => html`<small>${label}</small>`);
const serviceLink = (name) => html`<a href=${href("services", name)}>${name}</a> `;

const meterColumn = ([name, meter]) => [`${name} used`, (h) => html`${meter(h).used}<small class="muted wide">${meter(h).reserved}</small>`, name === "CPU" ? "number wide" : "number"];

// Each kind is named after the list in its procedure's response, unless it is a kind of resource.
const kindDefaults = { name: (x) => x.name, key: (x) => x.name };
const kinds = {
  hosts: {
    title: "Hosts", procedure: "AdminAPIService/ListHosts", purpose: "Hosts run instances.", command: "fairlead token create --role host",
    state: hostState, link: (h) => href("infrastructure", "hosts", h.name),
    columns: [
      ["Zone", (h) => (h.kubernetes ? "Kubernetes runtime" : h.zone), "wide"],
      ["Instances", (h) => fmt.count(h.instances), "number"],
      ...Object.entries(hostMeters).map(meterColumn),
      ["Free disk", freeDisk, "number wide"],
      ["Labels", (h) => labelList(hostLabels(h)), "wide"],
      lastSeen,
      ["Detail", hostDetail, "text wide"],
    ],
  },
  gateways: {
    title: "Gateways", procedure: "AdminAPIService/ListGateways", purpose: "Gateways proxy requests to instances.", command: "fairlead token create --role gateway",
    state: (g) => (g.connected && g.viewsBehind ? "behind" : connection(g)),
    columns: [
      ["Address", (g) => g.publicAddress],
      ["Views", (g) => fmt.count(g.views) + (g.viewsBehind ? ` (${g.viewsBehind} stale)` : ""), "number"],
      lastSeen,
      ["Detail", (g) => g.persistError ?? (g.rejectedRoutes && "Rejected routes: " + g.rejectedRoutes.join(", ")), "text wide"],
    ],
  },
  certificates,
  probers: {
    title: "Probers", procedure: "DiscoveryAPIService/ListProbers", purpose: "Probers check the instances in their zone.", command: "fairlead token create --role prober",
    state: (p) => (p.suspect ? "suspect" : connection(p)),
    columns: [["Zone", (p) => p.zone], ["Targets", (p) => fmt.count(p.targets), "number"], lastSeen, ["Detail", (p) => p.suspectReason, "text wide"]],
  },
  sources: {
    title: "Sources", resource: "Source", purpose: "Sources report instances that run on Kubernetes or AWS.",
    command: "fairlead set source/prod kubernetes.kubeconfig=@prod.yaml",
    state: (s) => (s.synced ? "synced" : s.problems ? "failing" : "syncing"),
    columns: [
      ["Type", (s) => s.type, "wide"],
      ["Instances", (s) => fmt.count(s.instances), "number wide"],
      ["Lag", (s) => fmt.duration(s.lag), "number wide"],
      ["Services", (s) => (s.services?.length > 5 ? fmt.plural(s.services.length, "service") : s.services?.map(serviceLink)), "wide"],
      problems,
    ],
  },
  sinks: {
    title: "Sinks", resource: "Sink", purpose: "Sinks keep a load balancer or DNS records in step with a service.",
    command: "fairlead set sink/edge service=web haproxy.address=127.0.0.1:9999 haproxy.backend=web",
    state: (s) => fmt.enumName(s.state),
    columns: [
      ["Service", (s) => s.sink.service && serviceLink(s.sink.service), "wide"],
      ["Destination", (s) => s.type && `${s.type} ${s.destination}`, "wide"],
      ["Entries", (s) => `${s.entries ?? 0} / ${s.desiredEntries ?? 0}`, "number wide"],
      ["Lag", (s) => fmt.duration(s.lag), "number wide"],
      problems,
    ],
  },
};

export function Infrastructure({ tab }) {
  const id = Object.hasOwn(kinds, tab) ? tab : "hosts";
  const kind = { ...kindDefaults, ...kinds[id] };
  const list = useQuery(kind.procedure ?? "ResourceService/ListResources", { kind: kind.resource }, { interval: 3, maxInterval: 60 });
  const info = useQuery("AdminAPIService/GetInfo", {}, { interval: 15 }).data;
  const [search] = useParam("q");
  const isGood = (x) => toneOf(kind.state(x)) === "good";
  const all = list.data?.[id] ?? list.data?.resources?.map((r) => ({ ...r, ...r.sourceStatus, ...r.sinkStatus })) ?? [];
  const rows = all.filter((x) => fmt.matches(search, kind.name(x), x.zone, kind.state(x), ...fmt.labels(x.labels))).sort((a, b) => isGood(a) - isGood(b));
  const name = (x) => (kind.link ? html`<a href=${kind.link(x)}>${kind.name(x)}</a>` : kind.name(x));
  const empty = all.length ? html`<${Empty} text="Nothing matches the filter." />` : html`<${Empty} text="There are no ${id}. To add one, start with:" command=${kind.command} />`;
  return html`
    <${Page} title="Infrastructure" subtitle=${info && `Fairlead ${info.version} · store ${info.store} · this replica is ${info.leading ? "the leader" : "a standby"}`}>
      <${Tabs} label="Kinds" links=${Object.entries(kinds).map(([key, k]) => [k.title, href("infrastructure", key)])} current=${href("infrastructure", id)} />
      <${Card} title=${kind.title} note=${kind.purpose} tools=${html`<${Filter} label="Filter by name, zone or state" />`}>
        ${loaded(id === "probers" ? observed(list) : list, ({ notes, unprobed }) => html`
          ${unprobed && html`<${Notice} tone="warn">No prober checks ${fmt.plural(unprobed, "instance")}.<//>`}
          <${Table} label=${kind.title} rows=${rows} rowKey=${kind.key} empty=${empty}
            columns=${[["Name", name], ["State", (x) => html`<${Badge} state=${kind.state(x)} tone=${kind.tone?.(x)} />`], ...kind.columns]} />
          <${Conditions} list=${notes?.slice(0, 5)} />
          <${Omitted} count=${notes?.length - 5} noun="more warning">To see all, run <code>${fmt.command("get", "hosts")}</code>.<//>`)}
      <//>
      ${kind.footer && html`<${kind.footer} />`}
    <//>`;
}
