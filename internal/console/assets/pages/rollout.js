// How far has a new revision got, and how does it compare with its baseline?
import { Badge, Card, Prose, Table, html } from "../ui.js";
import * as fmt from "../format.js";

/**
 * @typedef {{requests?: string, errors?: string, unfinished?: string, clientErrors?: string, crashes?: number, p50?: string, p95?: string, route?: string}} Sample
 * @typedef {Sample & {role: string, name: string}} Row
 * @typedef {object} RolloutMessage
 * @property {string} revision
 * @property {string} baseline
 * @property {string} phase
 * @property {string} [message]
 * @property {number} [step]
 * @property {boolean} [waiting]
 * @property {{canary?: number[]}} [strategy]
 * @property {Sample} [revisionSample]
 * @property {Sample} [baselineSample]
 */

/** @param {{rollout: RolloutMessage}} props */
function Steps({ rollout: { strategy, phase, step = 0 } }) {
  /** @param {number} i */
  function tone(i) {
    if (i < step || phase === "Complete") return "good";
    if (i > step) return "";
    return phase.startsWith("Roll") ? "bad" : "info";
  }
  return strategy?.canary && html`
    <ol class="steps" aria-label="Steps">
      ${[...strategy.canary, 100].map((share, i) => html`<li class=${tone(i)} aria-current=${i === step ? "step" : undefined}>${share}%</li>`)}
    </ol>`;
}

/** @param {{rollout: RolloutMessage}} props */
function Comparison({ rollout }) {
  /** @type {Row[]} */
  const rows = [{ role: "new", name: rollout.revision, ...rollout.revisionSample }, { role: "baseline", name: rollout.baseline, ...rollout.baselineSample }];
  /** @param {keyof Sample} field */
  const numberIfAny = (field) => (rows.some((r) => r[field]) ? "number" : "number wide");
  /** @type {[string, (row: Row) => unknown, string][]} */
  const columns = [
    ["Revision", (r) => html`${r.name} <span class="muted">${r.role}${r.route && `, route ${r.route}`}</span>`, "phrase"],
    ["Errors", (r) => fmt.percent((Number(r.errors ?? 0) + Number(r.unfinished ?? 0)) / Number(r.requests)), "number"],
    ["4xx", (r) => fmt.percent(Number(r.clientErrors ?? 0) / Number(r.requests)), numberIfAny("clientErrors")],
    ["p50", (r) => fmt.duration(r.p50), "number wide"],
    ["p95", (r) => fmt.duration(r.p95), "number"],
    ["Requests", (r) => fmt.count(r.requests), "number"],
    ["Crashes", (r) => fmt.count(r.crashes), numberIfAny("crashes")],
  ];
  return rows.some((r) => r.requests || r.crashes) && html`<${Table} label="New revision against baseline" rows=${rows} columns=${columns} />`;
}

/** @param {{rollout: RolloutMessage, link?: string}} props */
export const Rollout = ({ rollout, link }) => html`
  <${Card} title="Rollout of ${rollout.revision}" note=${html`<${Prose} text=${rollout.message} />`}
    tools=${html`${link && html`<a href=${link}>Open the release</a>`}<${Badge} state=${rollout.waiting ? "waiting" : rollout.phase} />`}>
    <${Steps} rollout=${rollout} />
    <${Comparison} rollout=${rollout} />
  <//>`;
