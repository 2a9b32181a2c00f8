// Why does this instance get no traffic?
import { useQuery } from "../api.js";
import { href, useParam } from "../state.js";
import { Action, addOverride, removeOverride } from "../actions.js";
import { Chart } from "../chart.js";
import { Ago, Badge, Card, Empty, Notice, Page, Prose, Select, Stat, Table, html, loaded, toneOf } from "../ui.js";
import * as fmt from "../format.js";
import { maxTransitions, transitionsNote } from "./events.js";
import { InstanceLogs } from "./logs.js";

const verdictLevels = ["ineligible", "unknown", "degraded", "eligible"];

// isStandby reports whether an instance could serve, but is not in the view because no route leads to its revision.
export const isStandby = (i) => !i.weight && !["ineligible", "unknown"].includes(i.verdict) && !i.terminating && !i.evacuation;

// instanceName returns the name by which alerts and commands refer to an instance.
export const instanceName = (i) => i.name ?? i.slot ?? i.id;

export function Instance({ service, instance: name }) {
  const explained = useQuery("DiscoveryAPIService/ExplainInstance", { service, instance: name });
  const current = explained.data?.instance;
  // Discovery knows neither a pool's instances nor those that are gone, but their hosts and their history may.
  const isUndiscovered = explained.error?.code === "not_found";
  const status = useQuery("ServiceAPIService/GetStatus", current?.slot || isUndiscovered ? { service } : null);
  // The name may be a slot or an address.
  const process = status.data?.instances?.findLast((i) => (current ? i.id === current.id : [i.id, i.slot].includes(name)));
  const instance = current?.id ?? process?.id ?? (explained.error && name);
  const changes = useQuery("DiscoveryAPIService/ListTransitions", instance && status.data?.kind !== "pool" ? { service, instance, limit: maxTransitions } : null, { interval: current ? 3 : 300, maxInterval: 300, timeout: 120 });
  const { pod, node } = process ?? {};
  const transitions = changes.data?.transitions ?? [];
  const actions = html`
    ${process?.restarts && html`<a class="button" href="${href("services", service, "logs")}?failed=1&instance=${encodeURIComponent(instance)}">Last failure</a>`}
    ${current && current.rule !== "operator-ejected" && html`<${Action} permission="services.operate" service=${service} action=${() => addOverride(service, instance)}>Take out of rotation<//>`}`;
  return html`
    <${Page} title=${current ? instanceName(current) : name} parents=${[["Services", href()], [service, href("services", service)], ["Instances", href("services", service, "instances")]]}
      badge=${(current ?? process) && html`<${Badge} state=${current?.verdict ?? process.state} />`} actions=${actions}
      subtitle=${current && [instanceName(current) !== current.id && current.id, current.address, current.host ?? current.source, pod && "pod " + pod, node && "node " + node, current.zone && "zone " + current.zone, current.revision,
        current.usage && fmt.cores(current.usage.milliCpu) + " CPU", current.usage && fmt.bytes(current.usage.memoryBytes)].filter(Boolean).join(" · ")}>
      ${current && process?.exitStatus && html`<${Notice} tone="warn"><b>Its process has exited:</b> ${process.exitStatus}<//>`}
      ${current?.hostUnreachable && html`<${Notice} tone="warn">Host ${current.host} is unreachable. The instance might not restart if it exits.<//>`}
      ${isUndiscovered && (status.data || transitions.length > 0)
        ? html`<${Undiscovered} process=${process} />`
        : loaded(explained, (data) => html`<${Verdict} ...${data} />`)}
      ${status.data && isUndiscovered && html`<${InstanceLogs} service=${service} instance=${instance} />`}
      ${current && html`<${Overrides} service=${service} only=${current} />`}
      ${(current || transitions.length > 0) && html`
        <${Timeline} service=${service} instance=${instance} transitions=${transitions} current=${current} />
        <${Card} title="Transitions" note=${transitionsNote(transitions)}>
          ${loaded(changes, () => html`
            <${Table} label="Transitions" rows=${transitions.toReversed()} pageSize=${10} empty=${html`<${Empty} text="The verdict has not changed yet." />`} columns=${[
              ["Time", (t) => html`<time title=${fmt.zonedTime(t.at)}>${fmt.recentTime(t.at)}</time>`],
              ["Verdict", (t) => html`<${Badge} state=${t.to} />`],
              ["Rule", (t) => t.rule, "wide"],
              ["Cause", (t) => html`${t.explanation}${t.evidence?.map((line) => html`<p class="muted wide">${line}</p>`)}`, "text"],
            ]} />`)}
        <//>`}
      ${current?.slot && html`<${InstanceLogs} service=${service} instance=${instance} />`}
    <//>`;
}

function Undiscovered({ process }) {
  if (!process) return html`<${Notice}>No instance of this name is running. What is recorded about it follows.<//>`;
  const detail = process.detail ?? process.exitStatus;
  return html`<${Notice} tone=${toneOf(process.state)}>${process.slot} on host ${process.host}: <${Prose} text=${detail ?? process.state} /><//>`;
}

const Verdict = ({ instance, explanation, next, evidence = [], requestStats: stats, guards = [] }) => html`
  <section class="notice verdict ${toneOf(instance.verdict)}" data-rule=${instance.rule}>
    <h2>${fmt.sentence(explanation)}</h2>
    <dl>
      <dt>Deciding rule</dt><dd><code>${instance.rule}</code>${instance.since && html`, since <${Ago} time=${instance.since} />`}</dd>
      <dt>Evidence</dt><dd>${evidence.map((line) => html`<p>${line}</p>`)}</dd>
      ${isStandby(instance) && html`<dt>Routing</dt><dd>It is not published to clients. That is normal if ${instance.revision ?? "its revision"} has no share of the traffic.</dd>`}
      ${next && html`<dt>What changes it</dt><dd><${Prose} text=${next} /></dd>`}
      ${instance.verdict === "ineligible" && instance.weight > 0 && guards.length > 0 && html`<dt>Fraction guard</dt><dd>It still gets traffic, because too few other instances are healthy.</dd>`}
    </dl>
  </section>
  <div class="stats">
    <${Stat} label="Weight" value=${fmt.percent(instance.weight ?? 0)} detail=${instance.weight ? "in rotation" : "gets no traffic"} />
    <${Stat} label="Requests" value=${fmt.count(stats?.requests)} detail="in the last 30 to 40 s" />
    <${Stat} label="Errors" value=${fmt.percent((stats?.errors ?? 0) / stats?.requests)} detail="of those requests" />
    <${Stat} label="Latency, p99" value=${fmt.duration(stats?.p99)} detail="p50 ${fmt.duration(stats?.p50)}" />
  </div>`;

function Timeline({ service, instance, transitions, current }) {
  const [period, setPeriod] = useParam("period", "300s");
  const history = useQuery("DiscoveryAPIService/GetEvidenceHistory", { service, instance, since: period }, { maxInterval: 300, timeout: 120 });
  const contract = useQuery("ResourceService/GetResource", { kind: "Service", name: service }, { interval: 15 }).data?.resource.serviceStatus?.health;
  const charts = ({ samples }) => {
    if (!samples) return html`<${Empty} text="No evidence was recorded in this period." />`;
    const times = samples.map((s) => fmt.unixTime(s.at));
    const marks = transitions.map((t) => fmt.unixTime(t.at));
    const steps = times.slice(1).map((t, i) => t - times[i]).sort((a, b) => a - b); // they depend on the period
    const shared = { times, marks, maxGap: Math.max(5 * steps[steps.length >> 1], 30), range: [Math.min(times[0], times.at(-1) - 60), times.at(-1)] };
    // Evidence that is stale does not count, so it is not drawn.
    const fresh = (age, get) => samples.map(({ evidence: e }) => (e[age] && fmt.seconds(e[age]) <= contract.staleAfter ? get(e) ?? 0 : null));
    const threshold = (label, value, color) => ({ label, color, dashed: true, values: times.map(() => value) });
    const verdictAt = (time) => transitions.findLast((t, i) => marks[i] <= time + 0.5)?.to ?? transitions[0]?.from ?? current?.verdict;
    const title = (text, enabled) => text + (enabled ? "" : " (disabled in the health contract)");
    const slow = samples.some((s) => s.evidence.latency);
    return html`
      <div class="timeline">
        <${Chart} ...${shared} label="Verdict" height=${110} levels=${[0, 1, 2, 3]} format=${(level) => verdictLevels[level]}
          series=${[{ label: "Verdict", color: "series1", stepped: true, values: times.map((t) => verdictLevels.indexOf(verdictAt(t))) }]} />
        <${Chart} ...${shared} label=${title("Probes", contract.profile?.probe)} height=${110} format=${fmt.percent} series=${[
          { label: "Failed", color: "series1", values: fresh("probeAge", (e) => e.probeFailureRatio) },
          threshold("Ejection threshold", contract.probeFailureThreshold, "bad"),
        ]} />
        <${Chart} ...${shared} label=${title("Self-reports", contract.profile?.self)} height=${80} levels=${[0, 1]} format=${(ready) => (ready ? "ready" : "not ready")}
          series=${[{ label: "Reported", color: "series1", stepped: true, values: fresh("selfReportAge", (e) => +!!e.selfReady) }]} />
        <${Chart} ...${shared} label=${title("Request outcomes", contract.profile?.outcomes)} format=${fmt.percent} series=${[
          { label: "Errors", color: "series1", values: fresh("outcomeAge", (e) => e.errorRatio) },
          { label: "Other instances", color: "muted", values: fresh("outcomeAge", (e) => e.peerErrorRatio) },
          threshold("Degraded threshold", contract.degradedThreshold, "warn"),
          threshold("Ejection threshold", contract.errorRateThreshold, "bad"),
        ]} />
        ${slow && html`
          <${Chart} ...${shared} label="Median latency, while most responses are slow" format=${fmt.duration} series=${[
            { label: "This instance", color: "series1", values: samples.map((s) => fmt.seconds(s.evidence.latency)) },
            { label: "Other instances", color: "muted", values: samples.map((s) => fmt.seconds(s.evidence.peerLatency)) },
            { label: "Slow threshold", color: "bad", dashed: true, values: samples.map(({ evidence: { peerLatency } }) =>
              peerLatency ? Math.max(fmt.seconds(peerLatency) * contract.latency?.ratio, contract.latency?.floor ?? 0) : null) },
          ]} />`}
      </div>`;
  };
  const periods = [["300s", "Last 5 minutes"], ["900s", "Last 15 minutes"], ["3600s", "Last hour"]];
  return html`
    <${Card} title="Evidence" note="The rates that the rules saw, against the current thresholds. Vertical lines mark transitions."
      tools=${html`<${Select} label="Period" value=${period} onChange=${setPeriod} options=${periods} />`}>
      ${loaded(contract || history.error ? history : {}, charts)}
    <//>`;
}

// Overrides lists a service's overrides, or only those of one instance. It shows nothing if there are none.
export function Overrides({ service, only }) {
  const all = useQuery("OverrideAPIService/ListOverrides", { service }, { interval: 5 }).data?.overrides ?? [];
  const rows = all.filter((o) => !only || o.instance === only.id || [only.slot, only.name, only.address].includes(o.target));
  return rows.length > 0 && html`
    <${Card} title="Overrides">
      <${Table} label="Overrides" rows=${rows} rowKey=${(o) => o.id} columns=${[
        ["Instance", (o) => html`
          <span title=${o.instance}>${o.target ?? o.instance}</span> ${o.pending && html`<${Badge} state="awaits approval" tone="warn" />`}`, "phrase"],
        ["Reason", (o) => o.reason, "text wide"],
        ["By", (o) => o.requestedBy, "wide"],
        ["Ends", (o) => html`<${Ago} time=${o.expiresAt} />`],
        ["Action", (o) => html`<${Action} permission="services.operate" service=${service} action=${() => removeOverride(o)}>End<//>`, "number"],
      ]} />
    <//>`;
}
