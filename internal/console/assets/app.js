// The entry point: sign-in, navigation, search and the connection status.
import { render } from "./lib/preact.js";
import { useEffect, useErrorBoundary, useRef, useState } from "./lib/hooks.js";
import { failures, refreshAll, session, signIn, signOut, signOutReason, useQuery } from "./api.js";
import { cliContext, href, now, route, setParam, useTheme } from "./state.js";
import { ActionDialog, pendingAction, toast, user } from "./actions.js";
import { Empty, Failure, Notice, Page, Prose, Tabs, html } from "./ui.js";
import * as fmt from "./format.js";
import { Search } from "./search.js";
import { Overview } from "./pages/overview.js";
import { Service } from "./pages/service.js";
import { Instance } from "./pages/instance.js";
import { Job, Jobs, Run } from "./pages/jobs.js";
import { Releases } from "./pages/changes.js";
import { Release } from "./pages/release.js";
import { CallMap } from "./pages/map.js";
import { Host } from "./pages/host.js";
import { Infrastructure } from "./pages/infrastructure.js";
import { Backups } from "./pages/backups.js";
import { Regions } from "./pages/regions.js";
import { Audit } from "./pages/audit.js";

const sections = [
  ["Services", href()], ["Releases", href("releases")], ["Calls", href("calls")], ["Jobs", href("jobs")],
  ["Infrastructure", href("infrastructure")], ["Backups", href("backups")], ["Regions", href("regions")], ["Audit log", href("audit")],
];

function CurrentPage({ parts: [section = "services", name, tab, child] }) {
  const [error] = useErrorBoundary((e) => console.error(e));
  if (error) return html`<${Page} title="This page failed"><${Failure} error=${error} /><//>`;
  switch (section) {
    case "services":
      if (child && tab === "releases") return html`<${Release} service=${name} generation=${child} />`;
      if (child) return html`<${Instance} service=${name} instance=${child} />`;
      return name ? html`<${Service} service=${name} tab=${tab} />` : html`<${Overview} />`;
    case "releases":
      return html`<${Releases} />`;
    case "calls":
      return html`<${CallMap} />`;
    case "jobs":
      if (tab) return html`<${Run} job=${name} run=${tab} />`;
      return name ? html`<${Job} job=${name} />` : html`<${Jobs} />`;
    case "infrastructure":
      if (name === "hosts" && tab) return html`<${Host} host=${tab} />`;
      return html`<${Infrastructure} tab=${name} />`;
    case "backups":
      return html`<${Backups} />`;
    case "regions":
      return html`<${Regions} />`;
    case "audit":
      return html`<${Audit} />`;
  }
  return html`<${Page} title="Page not found"><${Empty} text="This address is not a page of the console." /><//>`;
}

// Outage reports queries that cannot reach the control plane, and the age of their oldest data.
function Outage() {
  const failed = [...failures.use().values()];
  const age = Math.round((now.use() - Math.min(...failed.map((f) => f.at ?? Infinity))) / 1000);
  return html`
    <div class="outage" hidden=${failed.length === 0}>
      <span role="alert">${failed.length > 0 && html`<b>The control plane is unavailable.</b> <${Prose} text=${fmt.sentence(failed[0].error.message)} />`}</span>
      ${age >= 0 && html` <b>This page's data is ${fmt.duration(Math.max(age, 1))} old.</b>`} Gateways and clients that are still running route from their caches. Retrying.
    </div>`;
}

function Toast() {
  const text = toast.use();
  useEffect(() => {
    const timer = setTimeout(() => toast.set(""), 8000);
    return () => clearTimeout(timer);
  }, [text]);
  return html`<div role="status">${text && html`<div class="toast">${text}</div>`}</div>`;
}

function Console() {
  const { path, parts } = route.use();
  const [theme, switchTheme] = useTheme();
  const [searching, setSearching] = useState(false);
  const main = useRef();
  const action = pendingAction.use();
  // This query detects the start and the end of an outage, because others may back off for longer.
  const { data: info, error } = useQuery("AdminAPIService/GetInfo", {}, { interval: 3, maxInterval: 3, timeout: 5 });
  useEffect(() => (error ? refreshAll : undefined), [!error]);
  const me = useQuery("UserAPIService/WhoAmI", {}, { interval: 15 }).data;
  useEffect(() => user.set(me ?? {}), [me]);
  useEffect(() => {
    const onKeyDown = (event) => {
      if (event.key !== "/" || event.target.closest("input, select, textarea, dialog")) return;
      event.preventDefault();
      setSearching(true);
    };
    addEventListener("keydown", onKeyDown);
    return () => removeEventListener("keydown", onKeyDown);
  }, []);
  const cluster = [...new Set([cliContext.get(), info?.region])].filter(Boolean).join(" · ");
  const firstPath = useRef(path);
  useEffect(() => {
    pendingAction.set(null);
    if (path === firstPath.current) return;
    firstPath.current = null;
    main.current.focus({ preventScroll: true });
    scrollTo(0, 0);
  }, [path]);
  return html`
    <header class="top">
      <button class="skip" onClick=${() => main.current.focus()}>Skip to the content</button>
      <a class="brand" href=${href()}><img src="icon.svg" alt="" width="24" height="24" />Fairlead${cluster && html`<span class="muted">${cluster}</span>`}</a>
      <${Tabs} label="Sections" links=${sections} current=${(parts[0] ?? "services") === "services" ? href() : href(parts[0])} />
      <div class="row">
        <button onClick=${() => setSearching(true)}>Search <kbd class="wide">/</kbd></button>
        <button onClick=${switchTheme} aria-label="${theme === "dark" ? "Light" : "Dark"} theme">${theme === "dark" ? "Light" : "Dark"}</button>
        <button onClick=${signOut} title=${me?.grants?.map((g) => g.role).join(", ")}>Sign out<span class="muted wide"> ${me?.name}</span></button>
      </div>
    </header>
    <main ref=${main} tabindex="-1">
      <${Outage} />
      <${CurrentPage} key=${parts.slice(0, parts[0] === "services" && !parts[3] ? 2 : 4).join("/")} parts=${parts} />
      <${Toast} />
    </main>
    ${searching && html`<${Search} pages=${sections} onClose=${() => setSearching(false)} />`}
    ${action && html`<${ActionDialog} action=${action} />`}`;
}

function SignIn() {
  const reason = signOutReason.use();
  return html`
    <main class="sign-in">
      <img src="icon.svg" alt="" width="48" height="48" />
      <${Page} title="Sign in">
        ${reason && html`<${Notice} tone="warn">${fmt.sentence(reason)}<//>`}
        <p>Run this command. It opens the console with your own identity and roles.</p>
        <pre class="command">fairlead cluster console</pre>
        <p class="muted">To use another browser, add <code>--print-url</code> and open the link, which works once.</p>
      <//>
    </main>`;
}

function App() {
  useTheme();
  const token = session.use();
  const code = route.use().params.get("code");
  const [signingIn, setSigningIn] = useState(false);
  useEffect(() => {
    if (!code) return;
    setSigningIn(true);
    const context = route.get().params.get("context");
    setParam("code", "");
    setParam("context", "");
    signIn(code, context).catch((error) => token && toast.set(fmt.sentence(error.message) + " You are still signed in as before.")).finally(() => setSigningIn(false));
  }, [code]);
  if (code || signingIn) return null;
  return token ? html`<${Console} key=${token} />` : html`<${SignIn} />`;
}

render(html`<${App} />`, document.getElementById("app"));
