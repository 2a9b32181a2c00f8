// Jobs and their runs.
import { useScoped } from "../actions.js";
import { useQuery } from "../api.js";
import { href, useParam } from "../state.js";
import { Ago, Badge, Bar, Card, Conditions, Empty, Failure, Filter, Omitted, Page, Stat, Table, html, loaded } from "../ui.js";
import * as fmt from "../format.js";
import { Calls } from "./calls.js";
import { JobLogs } from "./logs.js";
import { Settings, applicationLink } from "./settings.js";
import { History } from "./history.js";

export const RunState = ({ run }) => html`<${Badge} state=${fmt.enumName(run.state)} />`;
const runTime = (run) => fmt.duration(run.startedAt ? (new Date(run.finishedAt ?? Date.now()) - new Date(run.startedAt)) / 1000 : null);
const schedule = ({ spec: { schedule: s } }) => (s ? `${s.cron} ${s.timeZone ?? "UTC"}${s.suspended ? " (suspended)" : ""}` : "on request");

function Progress({ run: { counts: { succeeded = 0, failed = 0, running = 0, retrying = 0, pending = 0 } = {} } }) {
  const parts = [[succeeded, "good"], [failed, "bad"], [retrying, "warn"], [running, "info"], [pending, ""]];
  return html`<div class="meter"><${Bar} parts=${parts} />${fmt.count(succeeded)} / ${fmt.count(parts.reduce((sum, [n]) => sum + n, 0))}</div>`;
}

export function Jobs() {
  const list = useQuery("JobAPIService/ListJobs");
  const [search] = useParam("q");
  const scoped = useScoped();
  const empty = list.data?.jobs || scoped
    ? html`<${Empty} text=${list.data?.jobs ? "No job matches the filter." : "Your roles cover no jobs."} />`
    : html`<${Empty} text="There are no jobs yet. A job runs tasks to completion, on request or on a schedule:" command="fairlead job deploy report --schedule @daily -- date" />`;
  return html`
    <${Page} title="Jobs" subtitle="Tasks that run to completion, and their latest runs.">
      <${Card} title=${scoped ? "Jobs that your roles cover" : "All jobs"} tools=${html`<${Filter} label="Filter by name" />`}>
        ${loaded(list, ({ jobs = [] }) => html`
          <${Table} label="Jobs" rows=${jobs.filter((j) => fmt.matches(search, j.name))} rowKey=${(j) => j.name} empty=${empty} columns=${[
            ["Job", (j) => html`<a href=${href("jobs", j.name)}>${j.name}</a>`],
            ["Latest run", (j) => j.latestRun && html`<${RunState} run=${j.latestRun} /> <${Ago} time=${j.latestRun.createdAt} />`, "phrase"],
            ["Tasks", (j) => j.latestRun && html`<${Progress} run=${j.latestRun} />`, "wide"],
            ["Schedule", schedule, "wide"],
            ["Next run", (j) => html`<${Ago} time=${j.nextRunTimes?.[0]} />`, "number"],
          ]} />`)}
      <//>
    <//>`;
}

function JobSummary({ job }) {
  const next = job.nextRunTimes?.[0];
  return html`${fmt.plural(job.spec.tasks ?? 1, "task")} · ${schedule(job)}${next && html` · next run <${Ago} time=${next} />, at ${fmt.zonedTime(next)}`}`;
}

export function Job({ job: name }) {
  const { job } = useQuery("JobAPIService/GetJob", { job: name }, { interval: 5 }).data ?? {};
  const list = useQuery("JobAPIService/ListRuns", { job: name });
  if (list.error && !list.data) return html`<${Page} title=${name} parents=${[["Jobs", href("jobs")]]}><${Failure} error=${list.error} /><//>`;
  return html`
    <${Page} title=${name} parents=${[["Jobs", href("jobs")], ...applicationLink(job?.spec.template)]} subtitle=${job && html`<${JobSummary} job=${job} />`}>
      <${Conditions} list=${job?.conditions} />
      <${Card} title="Runs" note="A job keeps only its latest runs. A search of the logs covers earlier ones too.">
        ${loaded(list, ({ runs }) => html`
          <${Table} label="Runs" rows=${runs} rowKey=${(r) => r.name} empty=${html`<${Empty} text="This job has not run yet." command=${fmt.command("job", "run", name)} />`} columns=${[
            ["Run", (r) => html`<a href=${href("jobs", name, r.name)}>${r.name}</a>`],
            ["State", (r) => html`<${RunState} run=${r} />`],
            ["Tasks", (r) => html`<${Progress} run=${r} />`],
            ["Started by", (r) => r.createdBy ?? "schedule", "wide"],
            ["Duration", runTime, "number wide"],
            ["Created", (r) => html`<${Ago} time=${r.createdAt} />`, "number wide"],
          ]} />`)}
      <//>
      ${job?.latestRun && html`<${JobLogs} key=${job.latestRun.name} job=${name} tasks=${job.spec.tasks} />`}
      <${Calls} workload=${name} calleesOnly />
      ${job?.latestRun && html`<${History} service=${name} />`}
      ${job && html`<${Settings} template=${job.spec.template} usage=${job.usage} unit="task" />`}
    <//>`;
}

export function Run({ job, run: name }) {
  const query = useQuery("JobAPIService/GetRun", { run: name });
  const found = query.data?.run;
  return html`
    <${Page} title=${name} parents=${[["Jobs", href("jobs")], [job, href("jobs", job)]]} badge=${found && html`<${RunState} run=${found} />`}
      subtitle=${found && html`Created <${Ago} time=${found.createdAt} /> by ${found.createdBy ?? "the schedule"} · duration ${runTime(found)}`}>
      ${loaded(query, ({ run: { counts = {}, conditions, tasks, spec } }) => html`
        <${Conditions} list=${conditions} tone=${counts.failed && "bad"} />
        <div class="stats">
          <${Stat} label="Succeeded" value=${fmt.count(counts.succeeded)} />
          <${Stat} label="Failed" value=${fmt.count(counts.failed)} tone=${counts.failed && "bad"} />
          <${Stat} label="Running or retrying" value=${fmt.count((counts.running ?? 0) + (counts.retrying ?? 0))} />
          <${Stat} label="Not started" value=${fmt.count(counts.pending)} />
        </div>
        ${tasks && html`
          <${Card} title="Failed and unfinished tasks">
            <${Table} label="Tasks" rows=${tasks} pageSize=${10} columns=${[
              ["Task", (t) => html`<a href="${href("jobs", job, name)}?task=${t.index ?? 0}" title="Show only its logs">task ${t.index ?? 0}</a>`],
              ["State", (t) => html`<${Badge} state=${t.state} />`],
              ["Attempts", (t) => t.attempts, "number wide"],
              ["Host", (t) => t.host, "wide"],
              ["Last error", (t) => t.lastError, "text"],
            ]} />
            <${Omitted} count=${(counts.failed ?? 0) + (counts.running ?? 0) + (counts.retrying ?? 0) - tasks.length} noun="more task" />
          <//>`}
        <${JobLogs} job=${job} run=${name} tasks=${spec?.tasks} />`)}
    <//>`;
}
