// What is this service doing?
import { useQuery } from "../api.js";
import { revisionColors, rollbackTargets } from "../revisions.js";
import { href, useParam } from "../state.js";
import { Action, abort, promote, retry, rollback, scale, unpinCommand } from "../actions.js";
import { Chart } from "../chart.js";
import { Ago, Badge, Bar, Card, Conditions, Empty, Failure, Filter, Notice, Omitted, Page, Prose, Table, Tabs, html, loaded, observed, toneOf } from "../ui.js";
import * as fmt from "../format.js";
import { AlertList, HealthBadge } from "./overview.js";
import { Calls } from "./calls.js";
import { ServiceChanges, releaseLink } from "./changes.js";
import { Clients } from "./clients.js";
import { Contract } from "./contract.js";
import { Events } from "./events.js";
import { Overrides, instanceName, isStandby } from "./instance.js";
import { ServiceLogs } from "./logs.js";
import { Rollout } from "./rollout.js";
import { Settings, applicationLink, instanceUsageColumns, useRelease } from "./settings.js";
import { History } from "./history.js";
import { Requests } from "./requests.js";

const verdicts = ["eligible", "degraded", "unknown", "ineligible"];
const operations = { traffic: "traffic change", scale: "scaling", delete: "deletion", collect: "cleanup" };
const steps = { depends: "is waiting for its dependencies", release: "is running its release command" };
const withoutInstances = { NoRevision: "No revision has traffic", Stopped: "No instances run until it is scaled up", Stopping: "Its last instances are stopping", ScaledToZero: "Idle until there is demand" };

function healthText({ healthy = 0, desired = 0, unknown, standby, reasonCode, unreachableHosts }) {
  if (reasonCode === "Stopped" && unreachableHosts?.length) return `Stopped, but may still run on unreachable hosts: ${unreachableHosts.join(", ")}`;
  if (!desired && withoutInstances[reasonCode]) return withoutInstances[reasonCode];
  const counts = [`${healthy} of ${fmt.plural(desired, "instance")} healthy`, unknown && `${unknown} unknown`, standby && `${standby} on standby`];
  return counts.filter(Boolean).join(", ") + (reasonCode ? ` (${fmt.words(reasonCode)})` : "");
}

export function Service({ service, tab = "" }) {
  // A service that Fairlead does not deploy has no status, and a worker pool has no instances in discovery.
  const statusQuery = useQuery("ServiceAPIService/GetStatus", { service, omitInstances: true });
  const status = statusQuery.data;
  const release = useRelease(service, status);
  const isPool = status?.kind === "pool";
  const instances = useQuery("DiscoveryAPIService/ListInstances", isPool ? null : { service, limit: 5 });
  const health = status?.health ?? instances.data?.health;
  const tabs = [
    ["", "Overview", Summary, true],
    ["requests", "Requests", Requests, !isPool],
    ["history", "History", History, true],
    ["instances", "Instances", isPool ? Workers : Instances, true],
    ["releases", "Releases", ServiceChanges, status],
    ["logs", "Logs", ServiceLogs, status],
    ["events", "Events", Events, true],
    ["clients", "Clients", Clients, !isPool],
    ["contract", "Contract", Contract, !isPool],
  ].filter(([, , , available]) => available);
  const link = (id) => href("services", service, ...(id ? [id] : []));
  const [current, , Content] = tabs.find(([id]) => id === tab) ?? tabs[0];
  const subtitle = health && html`
    ${healthText(health)}
    ${/^https?:/.test(status?.url) && html` · <a href=${status.url} rel="noreferrer">${status.url}</a>`}
    ${status?.queue && ` · queue ${status.queue}`}${statusQuery.error?.code === "not_found" && " · discovered, not deployed by Fairlead"}`;
  const settled = status ? statusQuery : statusQuery.error && instances;
  return html`
    <${Page} title=${service} parents=${[["Services", href()], ...applicationLink(release.template)]} subtitle=${subtitle} badge=${health && html`<${HealthBadge} health=${health} />`} actions=${status && html`<${Actions} status=${status} />`}>
      ${loaded(settled ?? {}, () => html`
        ${statusQuery.error && !status && statusQuery.error.code !== "not_found" && html`<${Failure} error=${statusQuery.error} />`}
        <${Tabs} label="Service" links=${tabs.map(([id, text]) => [text, link(id)])} current=${link(current)} />
        <${Content} service=${service} status=${status} instances=${instances} release=${release} />`)}
    <//>`;
}

function Actions({ status }) {
  const progressing = status.rollout?.phase === "Progressing";
  const deploying = status.deployment?.kind === "deploy" && ["running", "waiting"].includes(status.deployment.state);
  const button = (label, action, primary) => html`<${Action} key=${label} service=${status.service} primary=${primary} action=${() => action(status)}>${label}<//>`;
  return html`
    ${progressing && button("Promote", promote, true)}
    ${(progressing || deploying || status.failedRelease) && button(status.failedRelease && !progressing ? "Discard release" : "Abort", abort)}
    ${status.failedRelease && button("Retry", retry)}
    ${status.traffic && rollbackTargets(status).length > 0 && button("Roll back", rollback)}
    ${button("Scale", scale)}`;
}

// NotReady says why the instances that a deployment waits for are not ready, such as a failing probe.
function NotReady({ service, revision }) {
  const { instances = [] } = useQuery("ServiceAPIService/GetStatus", { service }).data ?? {};
  const waiting = instances.filter((i) => i.revision === revision && i.state !== "live" && (i.detail ?? i.exitStatus));
  const causes = [...Map.groupBy(waiting, (i) => i.detail ?? i.exitStatus)];
  return html`
    ${causes.slice(0, 3).map(([detail, same]) => html`<p>${fmt.some(same.map((i) => i.slot), 1)}: <${Prose} text=${detail} /></p>`)}
    ${causes.length > 3 && html`<p>Other instances have ${fmt.plural(causes.length - 3, "further cause")}.</p>`}`;
}

function Summary({ service, status, instances, release }) {
  const relevant = ({ message }) => message !== status?.rollout?.message; // the rollout has its own card
  const alerts = useQuery("AlertAPIService/ListAlerts", { service }).data?.alerts?.filter(relevant) ?? [];
  const isPool = status?.kind === "pool";
  const deployment = status?.failedRelease ?? status?.deployment;
  const failed = deployment?.state === "failed";
  const troubled = instances.data?.instances?.filter((i) => (i.verdict !== "eligible" || i.hostUnreachable) && !i.terminating && !isStandby(i) && i.rule !== "exited") ?? [];
  return html`
    ${alerts.length > 0 && html`<${Card} title="Alerts"><${AlertList} alerts=${alerts} /><//>`}
    ${status?.pinned && html`<${Notice} tone="info">Traffic is pinned, so a deploy that needs traffic is refused. To end that, run <code>${unpinCommand(service)}</code>.<//>`}
    ${["running", "waiting", "failed"].includes(deployment?.state) && html`
      <${Notice} tone=${toneOf(deployment.state)}>
        <b>${fmt.sentence(`${operations[deployment.kind] ?? deployment.kind} of ${deployment.revision ?? service} ${failed ? "failed" : deployment.attempt ? steps[deployment.step] ?? `is in progress (step: ${deployment.step})` : "is pending"}`)}</b>
        ${[deployment.error !== status.rollout?.message && deployment.error, deployment.held].map((text) => text && html`<p><${Prose} text=${text} /></p>`)}
        ${!failed && !deployment.error && deployment.step === "ready" && html`<${NotReady} service=${service} revision=${deployment.revision} />`}
        ${status.failedRelease && html`<p>Read its <a href=${releaseLink(service, deployment.generation)}>changes and logs</a>, then deploy a fix, retry or discard the release.</p>`}
      <//>`}
    <${Conditions} list=${status?.notes} />
    ${troubled.length > 0 && html`
      <${Card} title="Instances that need attention" note=${troubled.length === instances.data.instances.length && instances.data.omitted && `Only the ${troubled.length} least healthy are shown.`}
        tools=${html`<a href=${href("services", service, "instances")}>All instances</a>`}>
        <${InstanceTable} service=${service} rows=${troubled} release=${release} />
      <//>`}
    ${status?.rollout && status.rollout.phase !== "Canceled" && html`<${Rollout} rollout=${status.rollout} link=${status.rollout.generation && releaseLink(service, status.rollout.generation)} />`}
    ${!isPool && html`<${Traffic} service=${service} status=${status} />`}
    ${release.template && html`<${Settings} template=${release.template} usage=${status.usage} note=${release.outdated && "Of the last successful release."} />`}
    ${instances.data?.routes && html`<${Routes} routes=${instances.data.routes} />`}
    <${Calls} workload=${service} calleesOnly=${isPool} />
    <div class="columns">
      ${status && html`<${Revisions} status=${status} />`}
      ${!isPool && html`<${Zones} service=${service} instances=${instances} />`}
    </div>
    <${Conditions} list=${[...(status?.scaling ?? []), ...(status?.regions ?? [])]} />`;
}

function Traffic({ service, status }) {
  const url = status?.url;
  const history = useQuery("DiscoveryAPIService/GetTrafficHistory", { service }, { interval: 5 });
  const charts = ({ samples }) => {
    if (!samples) return html`<${Empty} text="No requests were reported in the last 30 minutes, or since the leader started." command=${url && "curl " + url} />`;
    const times = [...new Set(samples.map((s) => fmt.unixTime(s.at)))];
    times.sort((a, b) => a - b);
    const requests = ([, own]) => own.reduce((sum, s) => sum + s.requests.requestsPerSecond, 0);
    const all = [...Map.groupBy(samples, (s) => s.revision ?? service)].sort((a, b) => requests(b) - requests(a));
    const colorOf = revisionColors(status, all.map(([name]) => name));
    const byRevision = all.filter(([name]) => colorOf(name)).sort(([a], [b]) => a.localeCompare(b));
    const series = (get) => byRevision.map(([label, own]) => {
      const byTime = new Map(own.map((s) => [fmt.unixTime(s.at), s.requests]));
      return { label, color: colorOf(label), values: times.map((t) => get(byTime.get(t))) };
    });
    const end = Math.max(history.at / 1000, times.at(-1));
    const shared = { times, maxGap: 25, range: [Math.min(times[0], end - 120), end] }; // a sample is due every 10 s
    return html`
      <div class="charts">
        <${Chart} ...${shared} label="Requests per second" series=${series((r) => r?.requestsPerSecond ?? 0)} format=${fmt.rate} minTop=${1} />
        <${Chart} ...${shared} label="Errors" series=${series(fmt.errorRatio)} format=${fmt.percent} minTop=${0.02} />
        <${Chart} ...${shared} label="4xx responses" series=${series(fmt.clientErrorRatio)} format=${fmt.percent} minTop=${0.02} />
        <${Chart} ...${shared} label="Latency, p99" series=${series((r) => fmt.seconds(r?.p99))} format=${fmt.duration} />
      </div>
      <${Omitted} count=${all.length - byRevision.length} noun="quieter revision" />`;
  };
  return html`<${Card} title="Traffic">${loaded(history, charts)}<//>`;
}

const Routes = ({ routes }) => html`
  <${Card} title="Routes" note="Requests by the name of their routing rule, in about the last 30 seconds.">
    <${Table} label="Routes" rows=${routes} rowKey=${(r) => r.name} pageSize=${10} columns=${[
      ["Route", (r) => r.name],
      ["Requests/s", (r) => fmt.rate(r.requests?.requestsPerSecond ?? 0), "number"],
      ["2xx and 3xx", (r) => fmt.percent(r.requests && Math.max(0, 1 - fmt.errorRatio(r.requests) - fmt.clientErrorRatio(r.requests))), "number wide"],
      ["4xx", (r) => fmt.percent(fmt.clientErrorRatio(r.requests)), "number"],
      ["Errors", (r) => fmt.percent(fmt.errorRatio(r.requests)), "number"],
      ["p50", (r) => fmt.duration(r.requests?.p50), "number wide"],
      ["p99", (r) => fmt.duration(r.requests?.p99), "number"],
      ["Failing instances", (r) => (r.failing || r.withdrawn) && `${r.failing ?? 0} of ${r.instances}, ${r.withdrawn ?? 0} withdrawn${r.dependency ? ` (at least one reports ${r.dependency})` : ""}`],
    ]} />
  <//>`;

function Revisions({ status }) {
  const { traffic = [], revisions = [] } = status;
  const colorOf = revisionColors(status);
  const shares = (r) => traffic.filter((t) => t.revision === r.name);
  return html`
    <${Card} title="Revisions">
      <div class="pad"><${Bar} parts=${traffic.map((t) => [t.percent, colorOf(t.revision)])} /></div>
      <${Table} label="Revisions" rows=${revisions.toReversed()} pageSize=${6} empty=${html`<${Empty} text="No revision has been created yet." />`} columns=${[
        ["Revision", (r) => html`<i class="swatch ${colorOf(r.name)}" /><span title=${r.image}>${r.name}</span> <span class="muted">${shares(r).map((t) => t.tag).join(" ")}</span>`],
        ["State", (r) => html`<span title=${r.reason}><${Badge} state=${r.state} /></span>`],
        ...(revisions.some((r) => r.runtime && r.runtime !== "hosts") ? [["Runtime", (r) => r.runtime ?? "hosts"]] : []),
        ["Traffic", (r) => shares(r).reduce((sum, t) => sum + (t.percent ?? 0), 0) + "%", "number"],
        ["Created", (r) => html`<${Ago} time=${r.createdAt} />`, "number wide"],
      ]} />
    <//>`;
}

const Zones = ({ service, instances }) => html`
  <${Card} title="Instances by zone">
    ${loaded(observed(instances), ({ zones, guards = [] }) => html`
      ${guards.map((g) => html`
        <${Notice} tone="warn">The fraction guard is active in ${g.zone ? "zone " + g.zone : "the small zones"}: ${g.inRotation ?? 0} of ${g.counted} instances are healthy, and ${g.served ?? 0} get traffic.<//>`)}
      <${Table} label="Instances by zone" rows=${zones} empty=${html`<${Empty} text="No instance is running." />`} columns=${[
        ["Zone", (z) => z.zone && html`<a href="${href("services", service, "instances")}?q=${encodeURIComponent(z.zone)}">${z.zone}</a>`],
        ["Revision", (z) => z.revision],
        ["Verdicts", (z) => html`
          <div class="meter">
            <${Bar} parts=${verdicts.map((v) => [z.verdicts[v], toneOf(v)])} />
            ${verdicts.filter((v) => z.verdicts[v]).map((v) => `${z.verdicts[v]} ${v}`).join(", ")}
          </div>`],
      ]} />`)}
  <//>`;

// instanceLink adds the end of the ID to a slot's name, because logs show that, and a slot outlives its instances.
const instanceLink = (i, link) => html`<a href=${link} title=${i.id}>${instanceName(i)}</a>${i.slot && html`<span class="muted wide"> ${i.id.slice(-4)}</span>`}`;

const ruleText = (i) => [
  i.rule, i.hostUnreachable && "host unreachable", i.evacuation, isStandby(i) && "standby", i.failingRoutes && "except for " + i.failingRoutes.join(", "),
].filter(Boolean).join(", ");

const InstanceTable = ({ service, rows, empty, release }) => html`
  <${Table} label="Instances" rows=${rows} rowKey=${(i) => i.id} empty=${empty} columns=${[
    ["Instance", (i) => instanceLink(i, href("services", service, "instances", i.id)), "id"],
    ["Verdict", (i) => html`
      <${Badge} state=${i.terminating ? "stopping" : i.verdict} tone=${i.hostUnreachable && i.verdict === "eligible" ? "warn" : undefined} />
      <small class="muted narrow">${ruleText(i)}</small>`, "phrase"],
    ["Rule", ruleText, "wide"],
    ["Weight", (i) => fmt.percent(i.weight ?? 0), rows?.some((i) => i.usage) ? "number wide" : "number"],
    ...(rows?.some((i) => i.usage) ? instanceUsageColumns(release) : []),
    ["Revision", (i) => i.revision, "wide"],
    ["Zone", (i) => i.zone, "wide"],
    ["Host", (i) => i.host ?? i.source, "wide"],
    ["Address", (i) => i.address, "wide"],
    ["Since", (i) => html`<${Ago} time=${i.since} />`, "number wide"],
  ]} />`;

function Instances({ service, release }) {
  const [search] = useParam("q");
  // The API's search does not cover slots, so a slot's name is replaced by the ID of its instance.
  const inSlot = useQuery("DiscoveryAPIService/ExplainInstance", /-\d+\.\d+$/.test(search.trim()) ? { service, instance: search.trim() } : null).data?.instance;
  const list = useQuery("DiscoveryAPIService/ListInstances", { service, search: inSlot?.id ?? search.trim(), limit: 100 });
  const empty = html`<${Empty} text=${search ? "No instance matches the filter." : "The service has no instances."} command=${!search && fmt.command("explain", service)} />`;
  return html`
    <${Overrides} service=${service} />
    <${Card} title="Instances" note="The least healthy come first." tools=${html`<${Filter} label="Filter by name, zone, host or rule" />`}>
      ${loaded(observed(list), ({ instances, omitted }) => html`
        <${InstanceTable} service=${service} rows=${instances} empty=${empty} release=${release} />
        <${Omitted} count=${omitted} noun="more instance">Use the filter to find them.<//>`)}
    <//>`;
}

function Workers({ service, release }) {
  const status = useQuery("ServiceAPIService/GetStatus", { service });
  return html`
    <${Card} title="Instances">
      ${loaded(status, ({ instances }) => html`
        <${Table} label="Instances" rows=${instances} rowKey=${(i) => i.id} empty=${html`<${Empty} text="The pool has no instances." />`} columns=${[
          ["Instance", (i) => instanceLink(i, href("services", service, "instances", i.id)), "id"],
          ["State", (i) => html`<${Badge} state=${i.state} />`],
          ...instanceUsageColumns(release),
          ["Host", (i) => i.host, "wide"],
          ...(instances?.some((i) => i.pod) ? [["Pod", (i) => i.pod, "wide"], ["Node", (i) => i.node, "wide"]] : []),
          ["Restarts", (i) => fmt.count(i.restarts), "number wide"],
          ["Detail", (i) => i.detail ?? i.exitStatus, instances?.some((i) => i.detail ?? i.exitStatus) ? "text wide" : "wide"],
        ]} />`)}
    <//>`;
}
