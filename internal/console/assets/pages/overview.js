// Is anything wrong?
import { useState } from "../lib/hooks.js";
import { Suggestions, useScoped } from "../actions.js";
import { useQuery } from "../api.js";
import { href, useParam } from "../state.js";
import { Ago, Badge, Bar, Card, Empty, Filter, Page, Prose, Stat, Table, errorTone, html, loaded, toneOf } from "../ui.js";
import * as fmt from "../format.js";
import { RunState } from "./jobs.js";
import { limitsOf, volumeText, volumesOf, workloadUsageColumns } from "./settings.js";

const worstFirst = ["down", "degraded", "unknown", "ready", "stopped"];
const stateOf = ({ health }) => (["Stopped", "Stopping"].includes(health?.reasonCode) ? "stopped" : fmt.enumName(health?.state));

const withoutInstances = { ScaledToZero: "scaled to zero", WakingUp: "waking up", Stopped: "stopped", Stopping: "stopping" };

export const HealthBadge = ({ health }) => html`<${Badge} state=${withoutInstances[health?.reasonCode] ?? fmt.enumName(health?.state)} />`;

export const AlertList = ({ alerts, showService }) => html`
  <${Table} label="Alerts" rows=${alerts} rowKey=${(a) => a.id} pageSize=${5} columns=${[
    ["Severity", (a) => html`<${Badge} state=${a.severity} />`, "wide"],
    ["Alert", (a) => html`
      <b class=${{ critical: "bad", warning: "warn" }[a.severity]}>${a.reason}</b>
      ${showService && a.service && html` <a href=${href("services", a.service)}>${a.service}</a>`}
      ${!showService && !a.service && !a.details?.volume && html` <span class="muted">in the cluster</span>`}
      ${a.since && html`<small class="muted narrow"><${Ago} time=${a.since} /></small>`}
      <p><${Prose} text=${a.message} /></p>
      <${Suggestions} alert=${a} />`, "text"],
    ["Since", (a) => html`<${Ago} time=${a.since} />`, "number wide"],
  ]} />`;

// release returns the state of a service's latest change, unless it has ended well.
function release({ rollout, rolloutPhase }) {
  if (["Progressing", "Confirming", "RollingBack"].includes(rolloutPhase)) return rolloutPhase;
  if (rolloutPhase === "RolledBack" && rollout === "failed") return rolloutPhase;
  return rollout !== "complete" && rollout;
}

// ReleaseBadge names the release, because it appears next to the service's health.
const ReleaseBadge = ({ of }) => release(of) && html`<${Badge} state=${release(of) === "failed" ? "release failed" : release(of)} tone=${toneOf(release(of))} />`;

function Totals({ services, alerts }) {
  const sum = (get) => services.reduce((total, s) => total + (get(s) ?? 0), 0);
  const unknownInstances = sum((s) => s.health?.unknown) + sum((s) => s.health?.unreachable);
  const [down, degraded, unknown, ready, stopped] = worstFirst.map((state) => sum((s) => stateOf(s) === state));
  const problems = Object.entries({ down, degraded, unknown, stopped }).filter(([, n]) => n).map(([state, n]) => `${n} ${state}`);
  const [requests, errors] = [sum((s) => s.requests?.requestsPerSecond), sum((s) => s.requests?.errorsPerSecond)];
  const critical = alerts?.filter((a) => a.severity === "critical").length;
  const needAttention = alerts?.some((a) => a.severity !== "info");
  return html`
    <div class="stats">
      <${Stat} label="Alerts" value=${alerts?.length ?? fmt.none} tone=${critical ? "bad" : needAttention && "warn"} detail=${alerts && `${critical} critical`} />
      <${Stat} label="Services ready" value="${fmt.count(ready)} / ${fmt.count(services.length)}" tone=${down ? "bad" : degraded > 0 && "warn"} detail=${problems.join(", ") || "none degraded"} />
      <${Stat} label="Requests" value="${fmt.rate(requests)}/s" detail="${fmt.plural(sum((s) => s.health?.healthy), "healthy instance")}${unknownInstances ? `, ${fmt.count(unknownInstances)} unknown` : ""}" />
      <${Stat} label="Errors" value=${fmt.percent(errors / requests)} tone=${errorTone(errors / requests)} detail="in the last 30 s" />
    </div>`;
}

function InstanceMeter({ health: { healthy = 0, desired = 0, unhealthy = 0, overridden = 0, pending = 0, unknown = 0, unreachable = 0 } = {} }) {
  const unsure = unknown + unreachable; // an instance on an unreachable host may still be serving
  const parts = [[healthy, "good"], [unhealthy, "bad"], [overridden, "warn"], [pending, "info"], [unsure, "neutral"]];
  return html`<div class="meter"><${Bar} parts=${parts} />${healthy} / ${desired}${unsure > 0 && `, ${unsure} unknown`}</div>`;
}

const ErrorRatio = ({ requests }) => html`<span class=${errorTone(fmt.errorRatio(requests))}>${fmt.percent(fmt.errorRatio(requests))}</span>`;

// jobRow gives a job the fields of a ServiceSummary.
const jobRow = ({ name, usage, latestRun, spec: { template = {}, labels } }) => ({
  service: name, kind: "job", application: template.application, image: template.container?.image,
  volumes: volumesOf(template), resources: limitsOf(template), labels, usage, latestRun,
});

function Application({ name, rows, alerts = [] }) {
  const sum = (field) => rows.reduce((total, w) => total + Number(w.usage?.[field] ?? 0), 0);
  const byKind = Map.groupBy(rows, (w) => w.kind ?? "service");
  const counts = ["service", "pool", "job"].filter((kind) => byKind.has(kind)).map((kind) => fmt.plural(byKind.get(kind).length, kind));
  const usage = rows.some((w) => w.usage) ? [fmt.cores(sum("milliCpu")) + " CPU", fmt.bytes(sum("memoryBytes"))] : [];
  const image = (w) => fmt.image(w.image).split("/").at(-1);
  const volumes = (w) => [...Map.groupBy(w.volumes ?? [], (v) => v.name)];
  const lost = (volume) => alerts.some((a) => a.reason === "VolumeDataLost" && a.details?.volume === volume) && html` <b class="bad">data lost</b>`;
  return html`
    <${Card} title=${name} note=${[counts.join(", "), ...usage].join(" · ")} style="application">
      <${Table} label="Application ${name}" rows=${rows} rowKey=${(w) => w.service} pageSize=${30} columns=${[
        ["Workload", (w) => html`
          <a href=${href(w.kind === "job" ? "jobs" : "services", w.service)}>${w.service}</a> <span class="muted">${w.kind}</span>
          <small class="muted narrow">${image(w)}</small>
          ${volumes(w).map(([volume]) => html`<small class="muted narrow">volume ${volume}${lost(volume)}</small>`)}`, "name"],
        ["State", (w) => html`
          <div class="row">
            ${w.kind !== "job" ? html`<${HealthBadge} health=${w.health} />` : w.latestRun ? html`<${RunState} run=${w.latestRun} />` : html`<${Badge} state="not run yet" />`}
            <${ReleaseBadge} of=${w} />
          </div>`],
        ["Instances", (w) => (w.kind === "job" ? w.latestRun && html`<span class="muted">run <${Ago} time=${w.latestRun.createdAt} /></span>` : html`<${InstanceMeter} health=${w.health} />`), "wide"],
        ["Image", (w) => w.image && html`<span title=${w.image}>${image(w)}</span>`, "name wide"],
        ["Volumes", (w) => w.volumes?.[0] && volumes(w).map(([volume, mounts]) => html`<p title=${mounts.map(volumeText).join(", ")}>${volume}${lost(volume)}</p>`), "name wide"],
        ...workloadUsageColumns,
        ["Req/s", (w) => fmt.rate(w.requests?.requestsPerSecond), "number wide"],
        ["Errors", (w) => html`<${ErrorRatio} requests=${w.requests} />`, "number wide"],
      ]} />
    <//>`;
}

const ServiceTable = ({ rows, empty }) => html`
  <${Table} label="Services" rows=${rows} rowKey=${(s) => s.service} pageSize=${30} empty=${empty} columns=${[
    ["Service", (s) => html`<a href=${href("services", s.service)}>${s.service}</a> <span class="muted wide">${s.kind ?? (s.source !== "host" && s.source)}</span>`],
    ["Health", (s) => html`<div class="row"><${HealthBadge} health=${s.health} /><span class="narrow"><${ReleaseBadge} of=${s} /></span></div>`],
    ["Instances", (s) => html`<${InstanceMeter} health=${s.health} />`, "wide"],
    ["Serving revision", (s) => s.revision, "wide"],
    ["Latest release", (s) => (release(s) ? html`<${Badge} state=${release(s)} />` : fmt.none), "wide"],
    ["Req/s", (s) => fmt.rate(s.requests?.requestsPerSecond), "number"],
    ["Errors", (s) => html`<${ErrorRatio} requests=${s.requests} />`, "number"],
    ["4xx", (s) => fmt.percent(fmt.clientErrorRatio(s.requests)), "number wide"],
    ["p50", (s) => fmt.duration(s.requests?.p50), "number wide"],
    ["p99", (s) => fmt.duration(s.requests?.p99), "number wide"],
  ]} />`;

export function Overview() {
  const list = useQuery("ServiceAPIService/ListServices", { allowStale: true });
  const alertList = useQuery("AlertAPIService/ListAlerts", {}, { maxInterval: 10 });
  const jobs = useQuery("JobAPIService/ListJobs", {}, { interval: 5 }).data?.jobs ?? [];
  const [search] = useParam("q");
  const [shown, setShown] = useState(10);
  const scoped = useScoped();
  const alerts = alertList.data && (alertList.data.alerts ?? []);
  const services = list.data?.services ?? [];
  const workloads = list.data ? [...services, ...jobs.map(jobRow).filter((j) => j.application)] : [];
  const alerting = new Set(alerts?.map((a) => a.service));
  const healthOf = (w) => (w.kind !== "job" ? stateOf(w) : fmt.enumName(w.latestRun?.state) === "failed" ? "degraded" : "ready");
  const rank = (w) => 2 * worstFirst.indexOf(healthOf(w)) - (alerting.has(w.service) || toneOf(release(w) || "") === "bad");
  const rows = workloads
    .filter((w) => fmt.matches(search, w.service, healthOf(w), w.source, fmt.image(w.image), ...fmt.labels(w.labels)))
    .sort((a, b) => rank(a) - rank(b));
  // Groups are in the order of their worst workloads. Those without an application form the group "".
  const groups = [...Map.groupBy(rows, (w) => w.application ?? "")].sort(([a, [x]], [b, [y]]) => rank(x) - rank(y) || !a - !b || a.localeCompare(b));
  const hasApplications = workloads.some((w) => w.application);
  const visible = groups.filter(([name], i) => i < shown || !name);
  const filter = html`<${Filter} label="Filter by name or label" />`;
  const empty = workloads.length || scoped
    ? html`<${Empty} text=${workloads.length ? "No service matches the filter." : "Your roles cover no services."} />`
    : html`<${Empty} text="There are no services yet. Deploy any program that listens on $PORT:" command="fairlead deploy hello -- python3 -m http.server '$(PORT)'" />`;
  return html`
    <${Page} title="Services" subtitle="Health and traffic ${scoped ? "of the services that your roles cover" : "in this region"}, with problems first." actions=${hasApplications && filter}>
      ${list.data && html`<${Totals} services=${services} alerts=${alerts} />`}
      ${(alerts?.length > 0 || alertList.error) && html`<${Card} title="Alerts">${loaded(alertList, () => html`<${AlertList} alerts=${alerts} showService />`)}<//>`}
      ${hasApplications && groups.length > 0
        ? visible.map(([name, own]) => (name
          ? html`<${Application} key=${name} name=${name} rows=${own} alerts=${alerts} />`
          : html`<${Card} key="" title="Other services"><${ServiceTable} rows=${own} /><//>`))
        : html`<${Card} title=${scoped ? "Your services" : "All services"} tools=${!hasApplications && filter}>${loaded(list, () => html`<${ServiceTable} rows=${rows} empty=${empty} />`)}<//>`}
      ${visible.length < groups.length && html`<p><button onClick=${() => setShown(shown + 50)}>Show more applications (${fmt.count(groups.length - visible.length)} left)</button></p>`}
    <//>`;
}
