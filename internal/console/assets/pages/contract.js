// What would this health contract have done?
import { useRef, useState } from "../lib/hooks.js";
import { call, useQuery } from "../api.js";
import { href, useParam } from "../state.js";
import { Action, setContract } from "../actions.js";
import { Badge, Card, Empty, Notice, Select, Table, html, loaded } from "../ui.js";
import * as fmt from "../format.js";

// Each field is [path in the contract, label, unit]. Fields that are not listed keep their values.
const groups = {
  Evidence: [
    ["profile.probe", "Use probes"], ["profile.self", "Use self-reports"], ["profile.outcomes", "Use request outcomes"],
    ["halfLife", "Half-life of a sample", "s"], ["staleAfter", "Stale after", "s"], ["failWhenStale", "Eject when all evidence is stale"],
  ],
  Probes: [["probeFailureThreshold", "Eject at a failure rate of", "%"], ["minWeightOnProbeFailure", "Least weight on probe failures", "%"]],
  Requests: [
    ["degradedThreshold", "Degrade at an error rate of", "%"], ["errorRateThreshold", "Eject at an error rate of", "%"],
    ["outlierMargin", "Margin over other instances", "%"], ["minRequestVolume", "Requests needed in 10 s", "count"], ["minWeightOnErrors", "Least weight on errors", "%"],
  ],
  Latency: [["latency.disabled", "Ignore latency"], ["latency.ratio", "Slow at a multiple of the median", "×"], ["latency.floor", "Never slow below", "ms"]],
  Recovery: [["recoveryThreshold", "Recover below a failure rate of", "%"], ["recoveryPeriod", "Healthy for", "s"], ["ramp", "Slow start", "s"]],
};
const scales = { "%": 100, ms: 1000 };

const valueAt = (contract, path) => path.split(".").reduce((object, key) => object?.[key], contract);

function read(contract, [path, , unit]) {
  const value = valueAt(contract, path);
  return unit ? +((value ?? 0) * (scales[unit] ?? 1)).toFixed(3) : !!value;
}

// withEdits returns a copy of the contract with the form's values, by path.
function withEdits(contract, edits) {
  const out = structuredClone(contract);
  for (const [path, , unit] of Object.values(groups).flat().filter(([path]) => path in edits)) {
    const [key, parent] = path.split(".").reverse();
    (parent ? (out[parent] ??= {}) : out)[key] = unit ? +(edits[path] / (scales[unit] ?? 1)).toFixed(6) : edits[path];
  }
  return out;
}

// A profile is stored as a whole.
const storedPath = (path) => (path.startsWith("profile.") ? "profile" : path);

// changesOf returns the values to store for the fields at paths.
const changesOf = (contract, paths) => Object.fromEntries(paths.map(storedPath).map((path) => [path, valueAt(contract, path)]));

// setCommand returns the command that stores the fields at paths.
function setCommand(service, contract, paths) {
  const fields = new Set(paths.flatMap((path) => (storedPath(path) === "profile" ? ["profile.probe", "profile.self", "profile.outcomes"] : path)));
  return fmt.command("set", service, ...[...fields].map((path) => `health.${path}=${valueAt(contract, path) ?? false}`));
}

const contractOf = (resource) => resource.serviceStatus?.health ?? {};

// Overtaken says what someone else has changed since the user began to edit.
function Overtaken({ base, latest, onAccept }) {
  const [before, after] = [contractOf(base), contractOf(latest)];
  const differing = Object.values(groups).flat().filter((field) => read(before, field) !== read(after, field));
  return html`
    <${Notice} tone="warn">
      <p><b>${latest.updatedBy ?? "Someone"} has changed this service's settings since you began to edit them.</b></p>
      ${differing.map((field) => html`<p>${field[1]}: ${String(read(before, field))} → ${String(read(after, field))}</p>`)}
      <div class="row suggestions"><button onClick=${onAccept}>Make my edits on the new version</button></div>
    <//>`;
}

export function Contract({ service }) {
  const stored = useQuery("ResourceService/GetResource", { kind: "Service", name: service }, { interval: 15 });
  // A draft has the user's edits, and the version of the settings that they were made on.
  const [draft, setDraft] = useState(null);
  const [since, setSince] = useParam("since", "3600s");
  const [replay, setReplay] = useState(null);
  const form = useRef();
  return loaded(stored, ({ resource: latest }) => {
    const { base: resource, edits } = draft ?? { base: latest, edits: {} };
    const contract = contractOf(resource);
    const proposed = withEdits(contract, edits);
    const request = { service, contract: proposed, since };
    const isChanged = (field) => read(proposed, field) !== read(contract, field);
    const changed = Object.values(groups).flat().filter(isChanged).map(([path]) => path);
    function submit(event) {
      event.preventDefault();
      const key = JSON.stringify(request);
      const finish = (result) => setReplay((latest) => (latest.key === key ? { key, ...result } : latest));
      setReplay({ key });
      call("DiscoveryAPIService/TestContract", request).then((data) => finish({ data }), (error) => finish({ error }));
    }
    function input(field) {
      const [path, label, unit] = field;
      const value = edits[path] ?? read(contract, field);
      const set = (next) => setDraft({ base: resource, edits: { ...edits, [path]: next } });
      const step = ["s", "count"].includes(unit) ? 1 : 0.1;
      return html`
        <label class="setting ${isChanged(field) && "changed"}">
          <span title=${path}>${label}</span>
          ${unit
            ? html`<input name=${path} type="number" required min="0" step=${step} value=${value} onInput=${(e) => set(e.target.value)} />`
            : html`<input name=${path} type="checkbox" checked=${value} onInput=${(e) => set(e.target.checked)} />`}
          <span class="muted">${unit !== "count" && unit}</span>
        </label>`;
    }
    function apply() {
      if (!form.current.reportValidity()) return null;
      const action = setContract(service, resource.version ?? "0", changesOf(proposed, changed), setCommand(service, proposed, changed));
      return { ...action, run: () => action.run().then((message) => (setDraft(null), message)) };
    }
    const periods = [["600s", "Last 10 minutes"], ["3600s", "Last hour"], ["21600s", "Last 6 hours"], ["86400s", "Last day"]];
    return html`
      <${Card} title="Health contract" note="${resource.service?.health ? "Configured for this service." : "This service uses the defaults."} Edit it, and replay recorded evidence before you apply it."
        tools=${changed.length > 0 && html`<button onClick=${() => setDraft(null)}>Reset</button><${Action} service=${service} action=${apply}>Apply<//>`}>
        ${resource.version !== latest.version && html`<${Overtaken} base=${resource} latest=${latest} onAccept=${() => setDraft({ base: latest, edits })} />`}
        <form ref=${form} class="pad" onSubmit=${submit}>
          <div class="settings">${Object.entries(groups).map(([name, fields]) => html`<fieldset><legend>${name}</legend>${fields.map(input)}</fieldset>`)}</div>
          <div class="row end"><${Select} label="Period" value=${since} onChange=${setSince} options=${periods} /><button class="primary">Replay</button></div>
        </form>
      <//>
      <${Card} title="Replay" note=${replay?.data && `${fmt.dateTime(replay.data.from)} to ${fmt.clock(replay.data.to)}. The current contract reproduces ${replay.data.reproduced ?? 0} of ${fmt.plural(replay.data.recorded, "recorded change")}.`}>
        ${replay?.key === JSON.stringify(request)
          ? loaded(replay, (result) => html`<${Result} ...${result} />`)
          : html`<${Empty} text="Select Replay to see which instances this contract would have ejected. It changes nothing." />`}
      <//>`;
  });
}

function Result({ service, removals = [], avoidedRemovals = [], trips = [], hasRegressions, unsafeReason, inconclusive }) {
  const effect = (x) => (x.alsoUnderCurrent ? "same" : "additional");
  const rows = [
    ...removals.map((r) => ({ ...r, effect: effect(r) })),
    ...avoidedRemovals.map((r) => ({ ...r, effect: "avoided" })),
    ...trips.map((t) => ({ ...t, effect: effect(t), explanation: `Fraction guard in ${t.zone ?? "the small zones"}: ${t.inRotation ?? 0} of ${t.counted} instances healthy` })),
  ].sort((a, b) => Date.parse(b.at) - Date.parse(a.at));
  const total = (name) => rows.filter((r) => r.effect === name).length;
  const [tone, conclusion] = hasRegressions ? ["bad", "Regressions found."]
    : inconclusive ? ["warn", "Inconclusive: " + inconclusive + "."]
    : total("avoided") ? ["warn", "Check that the instances that stay in rotation were healthy."]
    : ["good", "No regressions."];
  return html`
    ${unsafeReason && html`<${Notice} tone="bad"><b>This contract would be rejected as unsafe:</b> ${unsafeReason}<//>`}
    <${Notice} tone=${tone}><b>${conclusion}</b> Ejections compared with the current contract: ${total("additional")} additional, ${total("avoided")} avoided, ${total("same")} the same.<//>
    <${Table} label="Ejections in the replay" rows=${rows} pageSize=${20} columns=${[
      ["Time", (r) => fmt.recentTime(r.at)],
      ["Effect", (r) => html`<${Badge} state=${r.effect} tone=${{ additional: "bad", avoided: "info" }[r.effect]} />`],
      ["Instance", (r) => r.instance && html`<a href=${href("services", service, "instances", r.instance)}>${r.instance}</a>`, "id"],
      ["Cause", (r) => r.explanation, "text wide"],
    ]} />`;
}
