// The dialog that finds a page by the name of what it shows.
import { useEffect, useRef, useState } from "./lib/hooks.js";
import { useMay } from "./actions.js";
import { useQuery } from "./api.js";
import { href } from "./state.js";
import { Empty, html } from "./ui.js";
import * as fmt from "./format.js";
import { releaseLink } from "./pages/changes.js";

/**
 * @import {Change} from "./pages/changes.js"
 * @typedef {{name: string, link: string, kind: string}} Result
 * @typedef {{name: string}} Named
 */

const maxResults = 10;

/**
 * ownerOf returns the workload whose runs or revisions text may name. Their names begin with its own.
 * @param {string} text
 * @param {string[]} workloads
 */
const ownerOf = (text, workloads) => workloads.find((name) => text.startsWith(name) && /^-(\d[\dt]*)?$/.test(text.slice(name.length)));

/**
 * useCandidates returns all that text may name.
 * @param {string} text
 * @returns {Result[]}
 */
function useCandidates(text) {
  /** @type {{service: string, source?: string}[]} */
  const services = useQuery("ServiceAPIService/ListServices", { allowStale: true }).data?.services ?? [];
  /** @type {Named[]} */
  const jobs = useQuery("JobAPIService/ListJobs").data?.jobs ?? [];
  /** @type {Named[]} */
  const hosts = useQuery("AdminAPIService/ListHosts", useMay("cluster.read") ? {} : null, { interval: 60 }).data?.hosts ?? [];
  const job = ownerOf(text, jobs.map((j) => j.name)) ?? "";
  /** @type {Named[]} */
  const runs = useQuery("JobAPIService/ListRuns", job ? { job } : null).data?.runs ?? [];
  const released = ownerOf(text, services.filter((s) => s.source === "host").map((s) => s.service)) ?? "";
  /** @type {Change[]} */
  const changes = useQuery("ServiceAPIService/ListRevisions", released ? { service: released } : null).data?.changes ?? [];
  const deploys = new Map(changes.flatMap((c) => (c.revision ? [[c.revision, c.generation]] : []))); // the last of each revision
  const [, service, instance] = text.match(/^([^/]+)\/(.+)$/) ?? [];
  return [
    ...(instance ? [{ name: text, link: href("services", service, "instances", instance), kind: "instance" }] : []),
    ...services.map((s) => ({ name: s.service, link: href("services", s.service), kind: "service" })),
    ...jobs.map(({ name }) => ({ name, link: href("jobs", name), kind: "job" })),
    ...hosts.map(({ name }) => ({ name, link: href("infrastructure", "hosts", name), kind: "host" })),
    ...runs.map(({ name }) => ({ name, link: href("jobs", job, name), kind: "run" })),
    ...[...deploys].reverse().map(([name, generation]) => ({ name, link: releaseLink(released, generation), kind: "release" })),
  ];
}

/** @param {{pages: [string, string][], onClose: () => void}} props */
export function Search({ pages, onClose }) {
  const dialog = useRef(/** @type {HTMLDialogElement | null} */ (null));
  const [typed, setTyped] = useState("");
  useEffect(() => dialog.current?.showModal(), []);
  const text = typed.trim();
  const found = [...useCandidates(text), ...pages.map(([name, link]) => ({ name, link, kind: "page" }))]
    .filter(({ name }) => fmt.matches(text, name))
    .sort((a, b) => Number(b.name === text) - Number(a.name === text));
  /** @param {KeyboardEvent & {target: HTMLElement, currentTarget: HTMLElement}} event */
  function onKeyDown(event) {
    const stops = /** @type {HTMLElement[]} */ ([...event.currentTarget.querySelectorAll("input, a")]);
    const step = { ArrowDown: 1, ArrowUp: -1 }[event.key];
    if (step) stops.at((stops.indexOf(event.target) + step) % stops.length)?.focus();
    else if (event.key === "Enter" && event.target === stops[0]) stops[1]?.click();
    else return;
    event.preventDefault();
  }
  /** @param {{target: HTMLInputElement}} event */
  const onInput = ({ target }) => setTyped(target.value);
  /** @param {{target: HTMLElement}} event */
  const onClick = ({ target }) => target.matches("input") || dialog.current?.close();
  return html`
    <dialog class="search" ref=${dialog} aria-label="Search" onClose=${onClose} onKeyDown=${onKeyDown} onClick=${onClick}>
      <input aria-label="Search" placeholder="Service, job, host, revision, run or SERVICE/INSTANCE" value=${typed} onInput=${onInput} />
      ${found.slice(0, maxResults).map(({ name, link, kind }) => html`<a key=${link} href=${link}>${name}<span class="muted">${kind}</span></a>`)}
      ${found.length > maxResults && html`<p class="muted">${fmt.count(found.length - maxResults)} more. Type more of the name.</p>`}
      ${found.length === 0 && html`<${Empty} text="Nothing has that name." />`}
    </dialog>`;
}
