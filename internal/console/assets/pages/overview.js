// Is anything wrong?
import { Suggestions } from "../actions.js";
import { useQuery } from "../api.js";
import { href, useParam } from "../state.js";
import { Ago, Badge, Bar, Card, Empty, Filter, Page, Prose, Stat, Table, html, loaded } from "../ui.js";
import * as fmt from "../format.js";

const worstFirst = ["down", "degraded", "unknown", "ready"];
const stateOf = (service) => fmt.enumName(service.health?.state);
const errorTone = (ratio) => (ratio >= 0.05 ? "bad" : ratio >= 0.01 ? "warn" : undefined);

export const HealthBadge = ({ health }) =>
  health?.reasonCode === "ScaledToZero" ? html`<${Badge} state="scaled to zero" />` : html`<${Badge} state=${fmt.enumName(health?.state)} />`;

export const AlertList = ({ alerts, showService }) => html`
  <${Table} label="Alerts" rows=${alerts} rowKey=${(a) => a.id} pageSize=${5} columns=${[
    ["Severity", (a) => html`<${Badge} state=${a.severity} />`, "wide"],
    ["Alert", (a) => html`
      <b class=${{ critical: "bad", warning: "warn" }[a.severity]}>${a.reason}</b>
      ${showService && a.service && html` <a href=${href("services", a.service)}>${a.service}</a>`}
      <p><${Prose} text=${a.message} /></p>
      <${Suggestions} alert=${a} />`, "text"],
    ["Since", (a) => html`<${Ago} time=${a.since} />`, "number"],
  ]} />`;

// release returns the state of a service's latest change, unless it has ended well.
function release({ rollout, rolloutPhase }) {
  if (["Progressing", "Confirming", "RollingBack"].includes(rolloutPhase)) return rolloutPhase;
  if (rolloutPhase === "RolledBack" && rollout === "failed") return rolloutPhase;
  return rollout !== "complete" && rollout;
}

function Totals({ services, alerts }) {
  const sum = (get) => services.reduce((total, s) => total + (get(s) ?? 0), 0);
  const unknownInstances = sum((s) => s.health?.unknown);
  const [down, degraded, unknown, ready] = worstFirst.map((state) => sum((s) => stateOf(s) === state));
  const problems = Object.entries({ down, degraded, unknown }).filter(([, n]) => n).map(([state, n]) => `${n} ${state}`);
  const [requests, errors] = [sum((s) => s.requests?.requestsPerSecond), sum((s) => s.requests?.errorsPerSecond)];
  const critical = alerts?.filter((a) => a.severity === "critical").length;
  const needAttention = alerts?.some((a) => a.severity !== "info");
  return html`
    <div class="stats">
      <${Stat} label="Alerts" value=${alerts?.length ?? fmt.none} tone=${critical ? "bad" : needAttention && "warn"} detail=${alerts && `${critical} critical`} />
      <${Stat} label="Services ready" value="${fmt.count(ready)} / ${fmt.count(services.length)}" tone=${down ? "bad" : degraded > 0 && "warn"} detail=${problems.join(", ") || "none degraded"} />
      <${Stat} label="Requests" value="${fmt.rate(requests)}/s" detail="to ${fmt.plural(sum((s) => s.health?.healthy), "healthy instance")}${unknownInstances ? `, ${fmt.count(unknownInstances)} unknown` : ""}" />
      <${Stat} label="Errors" value=${fmt.percent(errors / requests)} tone=${errorTone(errors / requests)} detail="in the last 30 s" />
    </div>`;
}

export function Overview() {
  const list = useQuery("ServiceAPIService/ListServices", { allowStale: true });
  const alertList = useQuery("AlertAPIService/ListAlerts", {}, { maxInterval: 10 });
  const [search] = useParam("q");
  const alerts = alertList.data && (alertList.data.alerts ?? []);
  const services = list.data?.services ?? [];
  const alerting = new Set(alerts?.map((a) => a.service));
  const rank = (s) => 2 * worstFirst.indexOf(stateOf(s)) - alerting.has(s.service);
  const rows = services
    .filter((s) => fmt.matches(search, s.service, stateOf(s), s.source, ...Object.entries(s.labels ?? {}).map((label) => label.join("="))))
    .sort((a, b) => rank(a) - rank(b));
  const empty = services.length
    ? html`<${Empty} text="No service matches the filter." />`
    : html`<${Empty} text="There are no services yet. Deploy any program that listens on $PORT:" command="fairlead deploy hello -- python3 -m http.server '$(PORT)'" />`;
  return html`
    <${Page} title="Services" subtitle="Health and traffic in this region, with problems first.">
      ${list.data && html`<${Totals} services=${services} alerts=${alerts} />`}
      ${(alerts?.length > 0 || alertList.error) && html`<${Card} title="Alerts">${loaded(alertList, () => html`<${AlertList} alerts=${alerts} showService />`)}<//>`}
      <${Card} title="All services" tools=${html`<${Filter} label="Filter by name or label" />`}>
        ${loaded(list, () => html`
          <${Table} label="Services" rows=${rows} rowKey=${(s) => s.service} pageSize=${30} empty=${empty} columns=${[
            ["Service", (s) => html`<a href=${href("services", s.service)}>${s.service}</a> <span class="muted wide">${s.kind ?? (s.source !== "host" && s.source)}</span>`],
            ["Health", (s) => html`<${HealthBadge} health=${s.health} />`],
            ["Instances", ({ health: { healthy = 0, desired = 0, pending = 0, unknown = 0 } = {} }) => html`
              <div class="meter"><${Bar} parts=${[[healthy, "good"], [desired - healthy - pending - unknown, "bad"], [pending, "info"], [unknown, "neutral"]]} />${healthy} / ${desired}${unknown > 0 && `, ${unknown} unknown`}</div>`, "wide"],
            ["Serving revision", (s) => s.revision, "wide"],
            ["Latest release", (s) => (release(s) ? html`<${Badge} state=${release(s)} />` : fmt.none), "wide"],
            ["Req/s", (s) => fmt.rate(s.requests?.requestsPerSecond), "number"],
            ["Errors", (s) => html`<span class=${errorTone(fmt.errorRatio(s.requests))}>${fmt.percent(fmt.errorRatio(s.requests))}</span>`, "number"],
            ["4xx", (s) => fmt.percent(fmt.clientErrorRatio(s.requests)), "number wide"],
            ["p50", (s) => fmt.duration(s.requests?.p50), "number wide"],
            ["p99", (s) => fmt.duration(s.requests?.p99), "number wide"],
          ]} />`)}
      <//>
    <//>`;
}
