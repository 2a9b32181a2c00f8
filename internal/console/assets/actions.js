// Changes to the cluster. Each asks for confirmation, and shows the equivalent command.
import { useEffect, useRef, useState } from "./lib/hooks.js";
import { call, refreshAll, useQuery } from "./api.js";
import { rollbackTargets } from "./revisions.js";
import { href, shared } from "./state.js";
import { Failure, Prose, Select, html } from "./ui.js";
import { command, plural, sentence } from "./format.js";

// user is the WhoAmI response, and toast the result of the last action.
export const user = shared({});
export const toast = shared("");
export const pendingAction = shared(null);

// useScoped reports whether the user's roles cover only some workloads, so that lists may omit others.
export const useScoped = () => user.use().grants?.every((grant) => grant.services ?? grant.owners) ?? false;

// useMay reports whether the user has a permission for a workload or, without one, for the whole cluster.
/** @param {string} [workload] */
export function useMay(permission, workload) {
  return useQuery("OverviewAPIService/ListPermissions", { workload }, { interval: 30, maxInterval: 30 }).data?.permissions?.includes(permission) ?? false;
}

// Action is a button that opens the dialog of action(), if the user has the permission for the service.
export function Action({ permission = "services.deploy", service, action, primary, children }) {
  const allowed = useMay(permission, service);
  const open = async () => {
    try {
      pendingAction.set(await action());
    } catch (error) {
      pendingAction.set({ title: children, error });
    }
  };
  return html`<button class=${primary && "primary"} disabled=${!allowed} title=${allowed ? undefined : `Needs the permission ${permission} for ${service ?? "the whole cluster"}`} onClick=${open}>${children}</button>`;
}

// usePlan returns what plan resolves to for the values, or nothing while it is working on them.
function usePlan(plan, values) {
  const [latest, setLatest] = useState();
  useEffect(() => {
    let isCurrent = true;
    plan?.(values).catch((error) => ({ error })).then((result) => isCurrent && setLatest({ values, result }));
    return () => (isCurrent = false);
  }, [values]);
  return latest?.values === values ? latest.result : {};
}

// ActionDialog shows an action of the form {title, text, verb, fields, command, run}. command and run get the
// values of the fields by name, and run resolves to a message. An action whose effect depends on the values has
// plan instead, which resolves to its text, command and run.
export function ActionDialog({ action: { title, verb, fields = [], plan, ...fixed } }) {
  const dialog = useRef();
  const [values, setValues] = useState(Object.fromEntries(fields.map((f) => [f.name, f.initial])));
  const { text, ...action } = { ...fixed, ...usePlan(plan, values) };
  const [{ busy, error = action.error }, setProgress] = useState({});
  useEffect(() => dialog.current.showModal(), []);
  async function submit(event) {
    event.preventDefault();
    setProgress({ busy: true });
    try {
      toast.set(await action.run(values));
      dialog.current?.close();
    } catch (failure) {
      if (failure.isOutage) failure.hint ??= "the change may have been applied: check before you repeat it";
      setProgress({ error: failure });
    }
    refreshAll();
  }
  const input = ({ name, label, initial, options, ...attributes }) => {
    const change = (value) => {
      setValues({ ...values, [name]: value });
      setProgress({ busy });
    };
    if (options) return html`<label class="field">${label}<${Select} label=${label} value=${values[name]} options=${options} onChange=${change} /></label>`;
    const property = attributes.type === "checkbox" ? "checked" : "value";
    const set = (e) => change(e.target[property]);
    return html`<label class="field ${attributes.type}">${label}<input name=${name} ...${{ ...attributes, [property]: values[name] }} onInput=${set} /></label>`;
  };
  return html`
    <dialog ref=${dialog} aria-labelledby="dialog-title" onClose=${() => pendingAction.set(null)}>
      <form onSubmit=${submit}>
        <h2 id="dialog-title">${title}</h2>
        ${text && html`<p><${Prose} text=${text} /></p>`}
        ${fields.map(input)}
        ${action.command && html`<div><span class="muted">Equivalent command</span><pre class="command" tabindex="0">${action.command(values)}</pre></div>`}
        ${error && html`<${Failure} error=${error} />`}
        <div class="row end">
          <button type="button" autofocus=${fields.every((f) => f.options)} onClick=${() => dialog.current.close()}>Cancel</button>
          ${verb && html`<button class="primary" disabled=${busy || !action.run}>${verb}</button>`}
        </div>
      </form>
    </dialog>`;
}

// Where the API allows it, an action sends the generation that the user saw. It then fails if someone else
// has changed the service in the meantime.

export const unpinCommand = (service) => command("traffic", service, "LATEST=100");

// rollback offers the revisions that have worked, and preselects the one that the server would choose.
export async function rollback(status) {
  const { service, kind } = status;
  const procedure = "ServiceAPIService/RollbackService";
  const dryRun = (to) => call(procedure, { service, to, dryRun: true });
  const usual = await dryRun().then((plan) => plan.revision, () => "");
  const targets = [...new Set([usual, ...rollbackTargets(status)])];
  return {
    title: `Roll back ${service}`, verb: "Roll back",
    fields: [{ name: "revision", label: "Revision", initial: usual, options: targets.map((name) => [name, name || "Choose a revision"]) }],
    async plan({ revision }) {
      const to = revision === usual ? undefined : revision; // a revision that is named is checked less strictly
      const plan = await dryRun(to);
      return {
        text: `All traffic moves to ${plan.revision}. ${sentence(plan.reason)} ${plan.warm ? "It is still running." : "Its instances start first."}` +
          (kind === "pool" ? "" : " It keeps the traffic until the next deploy.") +
          (plan.warnings ?? []).map((w) => ` ${w.message}`).join(""),
        command: () => command("rollback", service, "--to", plan.revision),
        run: () => call(procedure, { service, to, expectedGeneration: plan.generation, expectedRevision: plan.revision })
          .then(() => `Rolling back ${service} to ${plan.revision}.`),
      };
    },
  };
}

export const promote = ({ service, rollout }) => ({
  title: `Promote ${rollout.revision}`, verb: "Promote",
  text: `The step at ${rollout.percent ?? 0}% ends now` +
    (rollout.reasonCode === "AwaitingPromotion" ? "." : `, without waiting for the comparison with ${rollout.baseline}.`),
  fields: [{ name: "full", label: "Skip all remaining steps", type: "checkbox", initial: false }],
  command: ({ full }) => command("promote", service, full && "--full"),
  async run({ full }) {
    const next = await call("ServiceAPIService/PromoteService", { service, full, expectedRevision: rollout.revision, expectedStep: rollout.step });
    return `Moving ${next.percent}% of the traffic to ${next.revision}.`;
  },
});

export function abort({ service, generation, rollout, deployment, failedRelease }) {
  const progressing = rollout?.phase === "Progressing";
  const revision = (progressing ? rollout : (failedRelease ?? deployment)).revision ?? service;
  const [verb, text] = progressing ? ["Abort", `All traffic returns to ${rollout.baseline}.`]
    : failedRelease ? ["Discard", "The failed release is no longer reported or retried. Traffic does not change."]
    : ["Abort", "The deploy stops, and its instances are removed."];
  return {
    title: `${verb} ${revision}`, verb, text,
    command: () => command("abort", service),
    run: () => call("ServiceAPIService/AbortService", { service, expectedGeneration: generation }).then(() => `The release of ${revision} has ended.`),
  };
}

export const retry = ({ service, generation, failedRelease }) => ({
  title: `Retry ${failedRelease.revision ?? service}`, verb: "Retry",
  text: "The failed release starts again with the same settings.",
  command: () => command("retry", service),
  run: () => call("ServiceAPIService/RetryService", { service, expectedGeneration: generation }).then(() => `Retrying the release of ${service}.`),
});

export async function scale({ service }) {
  const { generation, autoscaling, instances: current } = (await call("ServiceAPIService/GetService", { service })).service;
  const number = (name, label, initial, min) => ({ name, label, initial: initial ?? 0, type: "number", min, required: true });
  const change = (fields) => call("ServiceAPIService/ScaleService", { service, expectedGeneration: generation, ...fields });
  const dialog = { title: `Scale ${service}`, verb: "Scale" };
  if (autoscaling) {
    return {
      ...dialog, text: "The number of instances follows demand within this range.",
      fields: [number("min", "Minimum instances", autoscaling.minInstances, 0), number("max", "Maximum instances", autoscaling.maxInstances, 1)],
      command: ({ min, max }) => command("scale", service, "--min-instances", min, "--max-instances", max),
      run: ({ min, max }) => change({ autoscaling: { ...autoscaling, minInstances: +min, maxInstances: +max } }).then(() => `${service} scales from ${min} to ${max} instances.`),
    };
  }
  return {
    ...dialog, text: "With 0, it stops until it is scaled up again.", fields: [number("instances", "Instances", current, 0)],
    command: ({ instances }) => command("scale", service, instances),
    run: ({ instances }) => change({ instances: +instances }).then(() => `Scaling ${service} to ${plural(instances, "instance")}.`),
  };
}

export const addOverride = (service, instance) => ({
  title: "Take out of rotation", verb: "Take out",
  text: `${instance} keeps running, but gets no requests until the override ends. The service's disruption budget applies.`,
  fields: [
    { name: "minutes", label: "Minutes", type: "number", min: 1, max: 1440, initial: 30, required: true },
    { name: "reason", label: "Reason", type: "text", maxlength: 500, initial: "", required: true },
  ],
  command: ({ minutes, reason }) => command("discovery", "override", "add", `${service}/${instance}`, "--for", minutes + "m", "--reason", reason),
  run: ({ minutes, reason }) => call("OverrideAPIService/AddOverride", { service, instance, reason, duration: minutes * 60 + "s" })
    .then(() => `${instance} is out of rotation.`),
});

export const removeOverride = ({ service, id, instance }) => ({
  title: "End the override", verb: "End override",
  text: `${instance} gets requests again if it is healthy.`,
  command: () => command("discovery", "override", "remove", `${service}/${id}`),
  run: () => call("OverrideAPIService/RemoveOverride", { service, override: id }).then(() => "The override has ended."),
});

export const confirmShiftBack = ({ zone, region }) => ({
  title: `Return all traffic to ${zone ?? region}`, verb: "Confirm",
  text: "This takes the last step of the shift-back, to 100%.",
  command: () => command("region", "failover", "confirm", zone ? "--zone" : "--region", zone ?? region),
  run: () => call("FailoverAPIService/ConfirmFailover", { zone, region }).then(() => `${zone ?? region} gets all of its traffic again.`),
});

export const setContract = (service, version, changes, equivalent) => ({
  title: `Change the health contract of ${service}`, verb: "Apply",
  text: "The new thresholds apply to all instances from the next second. The other settings keep their values.",
  command: () => equivalent,
  run: () => call("Console/SetContract", { service, version, changes }).then(() => "The health contract has changed."),
});

// The suggested actions that the console can take for a service, and those that lead to a page.
const serviceActions = { retry: ["Retry", retry], abort: ["Abort", abort], rollback: ["Roll back", rollback], promote: ["Promote", promote], scale: ["Scale", scale] };
const serviceTabs = { logs: "Logs", instances: "Instances", events: "Events" };
const pages = {
  "get hosts": ["Hosts", "infrastructure", "hosts"], "get gateways": ["Gateways", "infrastructure", "gateways"],
  "get probers": ["Probers", "infrastructure", "probers"], "get sources": ["Sources", "infrastructure", "sources"],
  "get sinks": ["Sinks", "infrastructure", "sinks"], "get peers": ["Regions", "regions"], "region failover status": ["Regions", "regions"],
};

// Suggestions shows an alert's actions as buttons. The message has the commands for the others.
export function Suggestions({ alert: { service, details = {}, actions = [] } }) {
  const link = (label, ...path) => html`<a class="button" href=${href(...path)}>${label}</a>`;
  const buttons = actions.flatMap(({ name, arguments: [target] = [] }) => {
    if (Object.hasOwn(pages, name)) return link(...pages[name]);
    if (name === "status" && details.job && target === details.run) return link("Open run", "jobs", details.job, target);
    if (!service || target !== service) return [];
    if (Object.hasOwn(serviceTabs, name)) return link(serviceTabs[name], "services", service, name);
    if (!Object.hasOwn(serviceActions, name)) return [];
    const [label, dialog] = serviceActions[name];
    return html`<${Action} service=${service} action=${() => call("ServiceAPIService/GetStatus", { service, omitInstances: true }).then(dialog)}>${label}<//>`;
  });
  return buttons.length > 0 && html`<div class="row suggestions">${buttons}</div>`;
}
