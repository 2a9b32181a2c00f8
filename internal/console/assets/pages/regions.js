// Peers, evacuations and the region signal.
import { useQuery } from "../api.js";
import { Action, confirmShiftBack } from "../actions.js";
import { Ago, Badge, Bar, Card, Empty, Page, Prose, Table, html, loaded } from "../ui.js";
import * as fmt from "../format.js";

const Admitted = ({ percent = 0 }) => html`<div class="meter"><${Bar} parts=${[[percent, "good"], [100 - percent, ""]]} />${percent}%</div>`;

export function Regions() {
  const failover = useQuery("FailoverAPIService/GetFailoverStatus");
  const peering = useQuery("PeeringAPIService/ListPeers", {}, { interval: 3 });
  const { region, signal, events, evacuations } = failover.data ?? {};
  const confirmations = evacuations?.filter((e) => e.phase === "awaiting-confirmation").map((e) => html`
    <${Action} primary permission="cluster.operate" action=${() => confirmShiftBack(e)}>Confirm shift-back to ${e.zone ? "zone " + e.zone : e.region}<//>`);
  return html`
    <${Page} title="Regions" subtitle="${region ? `This is region ${region}. ` : ""}Each region has its own control plane and console." actions=${confirmations}>
      <${Card} title="Evacuations" note="Zones and regions that get less than their usual traffic.">
        ${loaded(failover, () => html`
          <${Table} label="Evacuations" rows=${evacuations} empty=${html`<${Empty} text="Nothing is evacuated. To move traffic away from a zone:" command="fairlead region failover start --zone a --reason maintenance" />`} columns=${[
            ["Scope", (e) => (e.zone ? "zone " + e.zone : "region " + e.region)],
            ["Phase", (e) => html`<${Badge} state=${e.phase} />`],
            ["Traffic", (e) => html`<${Admitted} percent=${e.admitPercent} />`],
            ["Status", (e) => html`${e.waitingFor && html`${e.phase === "paused" ? "Paused:" : "Waiting for"} <${Prose} text=${e.waitingFor.message} />`}<p class="muted">Started <${Ago} time=${e.startedAt} /> by ${e.actor ?? e.source}: ${e.reason}</p>`, "text wide"],
          ]} />`)}
      <//>
      <${Card} title="Peers" note="Regions that can serve this region's requests, or call its services.">
        ${loaded(peering, ({ peers }) => html`
          <${Table} label="Peers" rows=${peers} empty=${html`<${Empty} text="This region has no peers. To connect another region, start with:" command="fairlead region peer token REGION" />`} columns=${[
            ["Region", (p) => p.name],
            ["State", (p) => html`<${Badge} state=${p.state} />`],
            ["Admits", (p) => html`<${Admitted} percent=${p.admitPercent} />`],
            ["Imported", (p) => fmt.plural(p.importedServices?.length, "service"), "number wide"],
            ["Exported", (p) => fmt.plural(p.exportedServices?.length, "service"), "number wide"],
            ["Last update", (p) => p.age && fmt.duration(p.age) + " ago", "number wide"],
            ["Error", (p) => p.lastError, "text wide"],
          ]} />`)}
      <//>
      ${signal && html`
        <${Card} title="Region signal">
          <${Table} label="Region signal" rows=${signal} columns=${[
            ["Region", (s) => s.region],
            ["Signal", (s) => html`<${Badge} state=${s.off ? "off" : "on"} tone=${s.off ? "bad" : "good"} />`],
            ["Set by", (s) => s.actor],
            ["Reason", (s) => s.reason, "text"],
          ]} />
        <//>`}
      ${events && html`
        <${Card} title="Recent changes">
          <${Table} label="Recent changes" rows=${events.toReversed()} pageSize=${10} columns=${[
            ["Time", (e) => html`<${Ago} time=${e.since} />`],
            ["Change", (e) => html`<${Prose} text=${e.message} />`, "text"],
          ]} />
        <//>`}
    <//>`;
}
