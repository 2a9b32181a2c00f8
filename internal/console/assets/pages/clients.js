// Which clients are stale, and what calls this service?
import { useQuery } from "../api.js";
import { href, useParam } from "../state.js";
import { Badge, Card, Empty, Filter, Notice, Omitted, Table, html, loaded } from "../ui.js";
import * as fmt from "../format.js";

export function Clients({ service }) {
  const list = useQuery("DiscoveryAPIService/ListSubscribers", { service }, { interval: 3 });
  const propagation = useQuery("DiscoveryAPIService/GetPropagation", { service }, { interval: 3 });
  const [search] = useParam("q");
  const subscribers = list.data?.subscribers ?? [];
  const identity = (s) => `${s.role}/${s.name}`;
  const isCurrent = (s) => fmt.enumName(s.state) === "current";
  const callers = [...Map.groupBy(subscribers, identity).values()].sort((a, b) => b.length - a.length);
  const nobody = html`<${Empty} text="No gateway or client subscribes to this service." command=${fmt.command("expose", service)} />`;
  const name = (s) => (s.role === "service" ? html`service/<a href=${href("services", s.name)}>${s.name}</a>` : identity(s));
  return html`
    <div class="columns">
      <${Card} title="Callers" note=${list.data?.omitted && `Based on the ${fmt.count(subscribers.length)} stalest subscribers.`}>
        ${loaded(list, () => html`
          <${Table} label="Callers" rows=${callers} pageSize=${10} empty=${nobody} columns=${[
            ["Identity", ([first]) => name(first)],
            ["Subscribers", (group) => fmt.count(group.length), "number"],
            ["Stale", (group) => html`<span class=${!group.every(isCurrent) && "warn"}>${group.filter((s) => !isCurrent(s)).length}</span>`, "number"],
          ]} />`)}
      <//>
      <${Card} title="Propagation" note="How quickly clients acknowledge each kind of change.">
        ${loaded(propagation, ({ objectives = [], latencies = [], shedDelay, shedReason }) => html`
          ${shedDelay && html`<${Notice} tone="warn">Changes that are not urgent are delayed by ${fmt.duration(shedDelay)}: ${shedReason}<//>`}
          <${Table} label="Propagation" rows=${objectives} empty=${html`<${Empty} text="No change has been published yet." />`} columns=${[
            ["Change", (o) => o.kind],
            ["Budget", (o) => `${fmt.percent(o.target)} in ${fmt.duration(o.within)}`],
            ["In time", (o) => (o.due ? html`${fmt.percent((o.inTime ?? 0) / o.due)} <${Badge} state=${o.missed ? "missed" : "met"} />` : "no changes")],
            ["p99", (o) => fmt.duration(latencies.find((l) => l.kind === o.kind)?.p99), "number"],
          ]} />`)}
      <//>
    </div>
    <${Card} title="Subscribers" note=${list.data?.published && `The stalest come first. The published view is ${list.data.published}.`} tools=${html`<${Filter} label="Filter by name or state" />`}>
      ${loaded(list, ({ unreachableRelays, omitted }) => html`
        ${unreachableRelays && html`<${Notice} tone="warn">The subscribers of these relays are missing: ${unreachableRelays.join(", ")}<//>`}
        <${Table} label="Subscribers" rows=${subscribers.filter((s) => fmt.matches(search, identity(s), s.via, fmt.enumName(s.state)))} pageSize=${50}
          empty=${html`<${Empty} text="There are no matching subscribers." />`} columns=${[
            ["Client", name],
            ["State", (s) => html`<${Badge} state=${fmt.enumName(s.state)} />`],
            ["Behind", (s) => fmt.duration(s.behind), "number"],
            ["Relay", (s) => s.via, "wide"],
            ["Library", (s) => s.library, "wide"],
            ["Detail", (s) => s.nackReason ?? s.until, "text wide"],
          ]} />
        <${Omitted} count=${omitted} noun="more subscriber" />`)}
    <//>`;
}
