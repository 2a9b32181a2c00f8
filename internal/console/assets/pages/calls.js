// Who calls this workload, and what does it call?
import { useQuery } from "../api.js";
import { href } from "../state.js";
import { Card, Conditions, Empty, Table, html, loaded } from "../ui.js";
import * as fmt from "../format.js";

export function Calls({ workload, calleesOnly }) {
  const query = useQuery("ServiceAPIService/ExplainService", { service: workload, callsOnly: true }, { interval: 5 });
  const card = (noun, field, name) => html`
    <${Card} title="${noun}s" note="In about the last 30 seconds." tools=${html`<a href="${href("calls")}?q=${encodeURIComponent(workload)}">Map</a>`}>
      ${loaded(query, (data) => html`
        <${Table} label="${noun}s" rows=${data[field]} rowKey=${(c) => c.name} pageSize=${10}
          empty=${!data[field + "Hidden"] && html`<${Empty} text="No calls were reported." />`} columns=${[
          [noun, (c) => name(c.name)],
          ["Requests/s", (c) => fmt.callRate(c.requestsPerSecond), "number"],
          ["Errors", (c) => fmt.percent(c.errorsPerSecond / c.requestsPerSecond), "number"],
        ]} />
        ${data[field + "Hidden"] && html`<p class="more muted">It has ${field} that your roles do not cover.</p>`}`)}
    <//>`;
  return html`
    <${Conditions} list=${query.data?.sections?.find((s) => s.title === "calls")?.lines} tone="warn" />
    <div class="columns">
      ${!calleesOnly && card("Caller", "callers", (name) => name)}
      ${card("Callee", "callees", (name) => html`<a href=${href("services", name)}>${name}</a>`)}
    </div>`;
}
