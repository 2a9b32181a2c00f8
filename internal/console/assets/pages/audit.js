// Who changed what?
import { useQuery } from "../api.js";
import { route, setParam } from "../state.js";
import { Badge, Card, Conditions, Empty, Page, Table, html, loaded } from "../ui.js";
import * as fmt from "../format.js";
import { ChangeOutcome, ChangeSummary } from "./changes.js";

const objectOf = (r) => [r.service, r.object].filter(Boolean).join(" ") || null;

export function Audit() {
  const { service = "", actor = "", page = "" } = Object.fromEntries(route.use().params);
  const list = useQuery("AuditAPIService/ListAuditRecords", { service, actor, pageToken: page, limit: 50 }, { interval: 5, maxInterval: 120, timeout: 60 });
  // The API matches whole names, so a filter applies on Enter rather than on each key.
  const filter = (name, label, value) => html`
    <input type="search" aria-label=${label} placeholder=${label} key=${name + value} defaultValue=${value} onChange=${(e) => (setParam("page", ""), setParam(name, e.target.value.trim()))} />`;
  return html`
    <${Page} title="Audit log" subtitle="Changes and denied calls from the console, the CLI and the API.">
      <${Card} title="Records" tools=${[filter("service", "Service name", service), filter("actor", "User name", actor)]}>
        ${loaded(list, ({ records, problem, nextPageToken }) => html`
          <${Conditions} list=${problem && [problem]} tone="warn" />
          <${Table} label="Audit records" rows=${records} rowKey=${(r) => r.id} empty=${html`<${Empty} text="There are no matching records${nextPageToken ? " on this page" : ""}." />`} columns=${[
            ["Time", (r) => fmt.dateTime(r.time), "wide"],
            ["Action", (r) => html`
              ${r.action}${r.count > 1 && ` ×${r.count}`} <span class="narrow">${objectOf(r)}</span>
              <small class="muted narrow">${fmt.dateTime(r.time)} · ${r.actor}</small>`, "phrase"],
            ["Actor", (r) => html`<span title=${r.address}>${r.actor}</span>`, "wide"],
            ["Object", objectOf, "wide"],
            ["Result", (r) => html`<${Badge} state=${r.reason ?? r.result} tone=${r.result === "ok" ? "good" : "bad"} />`],
            ["Change", (r) => r.change && html`<${ChangeSummary} change=${r.change} /><${ChangeOutcome} change=${r.change} />`, "text wide"],
            ["Request", (r) => (r.request?.length > 2 ? html`<details><summary>Show</summary><code>${r.request}</code></details>` : null), "text wide"],
          ]} />
          ${(page || nextPageToken) && html`
            <p class="more row">
              ${page && html`<button onClick=${() => setParam("page", "")}>Newest</button>`}
              ${nextPageToken && html`<button onClick=${() => setParam("page", nextPageToken)}>Older</button>`}
            </p>`}`)}
      <//>
    <//>`;
}
