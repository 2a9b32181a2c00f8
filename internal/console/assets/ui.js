// The components that all pages use. Preact renders every value as text, never as markup.
import { Fragment, h } from "./lib/preact.js";
import htm from "./lib/htm.js";
import { useEffect, useRef, useState } from "./lib/hooks.js";
import { isPhone, now, useParam } from "./state.js";
import * as fmt from "./format.js";

export const html = htm.bind(h);

export function Page({ title, parents = [], subtitle, badge, actions, children }) {
  useEffect(() => void (document.title = title + " · Fairlead"), [title]);
  return html`
    <div class="page-head">
      <div>
        ${parents.length > 0 && html`<nav class="crumbs" aria-label="Breadcrumb">${parents.map(([name, link]) => html`<a href=${link}>${name}</a>`)}</nav>`}
        <div class="title"><h1>${title}</h1>${badge}</div>
        ${subtitle && html`<p class="muted">${subtitle}</p>`}
      </div>
      <div class="row">${actions}</div>
    </div>
    ${children}`;
}

export const Card = ({ title, note, tools, style, children }) => html`
  <section class="card ${style}">
    <header><div><h2>${title}</h2>${note && html`<p class="muted">${note}</p>`}</div><div class="row">${tools}</div></header>
    ${children}
  </section>`;

export const Stat = ({ label, value, detail, tone }) => html`
  <div class="stat"><span class="muted">${label}</span><strong class=${tone}>${value}</strong><span class="muted">${detail}</span></div>`;

const tones = Object.entries({
  good: "ready eligible connected current synced succeeded active complete ok met live",
  warn: "degraded warning behind waiting paused draining leaving retrying restoring stale suspect confirming awaiting-confirmation connecting host-unreachable",
  bad: "down ineligible critical failed failing disconnected rejected denied drifted missed rolledback rollingback needs-operator evacuated revoked crash-loop unhealthy",
  info: "deploying progressing watching running syncing info starting stopping",
});

export const toneOf = (state) => tones.find(([, states]) => states.split(" ").includes(state?.toLowerCase()))?.[0];

export const errorTone = (ratio) => (ratio >= 0.05 ? "bad" : ratio >= 0.01 ? "warn" : undefined);

export const Badge = ({ state, tone = toneOf(state) }) => html`<span class="badge ${tone}">${fmt.words(state)}</span>`;

// Prose shows a message from the API, in which backquotes mark commands.
export const Prose = ({ text = "" }) => text.split(/`([^`]*)`/).map((part, i) => (i % 2 ? html`<code>${part}</code>` : part));

export const Empty = ({ text, command }) => html`
  <div class="empty"><p>${text}</p>${command && html`<code>${command}</code>`}</div>`;

export const Notice = ({ tone, children }) => html`<div class="notice ${tone}">${children}</div>`;

export const Failure = ({ error }) => html`
  <div class="notice ${error.code === "permission_denied" ? "" : "bad"}" role="alert" data-reason=${error.reason ?? error.code}>
    <${Prose} text=${fmt.sentence(error.message)} /> ${error.hint && html`<${Prose} text=${fmt.sentence(error.hint)} />`}
  </div>`;

// Conditions shows Condition messages.
export const Conditions = ({ list = [], tone }) => list.map((c) => html`<${Notice} tone=${tone}><b>${c.reason}:</b> <${Prose} text=${c.message} /><//>`);

// loaded returns render(query.data), or a placeholder or error if there is no data.
export function loaded(query, render) {
  if (query.data?.observing === false) return html`<${Empty} text="Health data is not available yet, because the leader is still starting." />`;
  if (query.data) return render(query.data);
  return query.error ? html`<${Failure} error=${query.error} />` : html`<p class="empty" aria-busy="true">Loading…</p>`;
}

// observed wraps a query whose response has the field "observing", which JSON omits when it is false.
export const observed = (query) => (query.data ? { data: { observing: false, ...query.data } } : query);

// Ago shows a timestamp relative to the present.
export function Ago({ time }) {
  const age = Math.round((now.use() - new Date(time)) / 1000);
  if (Number.isNaN(age)) return fmt.none;
  const text = Math.abs(age) < 2 ? "just now" : age > 0 ? fmt.duration(age) + " ago" : "in " + fmt.duration(-age);
  return html`<time title=${fmt.zonedTime(time)}>${text}</time>`;
}

// Table shows rows in columns of the form [heading, cell function, class]. The class "number" aligns a column
// to the right, "text" and "name" let it wrap, and on phones "wide" hides it, "id" shortens it and "phrase" wraps it.
// A column that is "text wide" explains its row, so phones show it below that. An element of the class "narrow"
// appears only on phones, in place of hidden columns.
export function Table({ label, rows = [], columns, empty, rowKey, pageSize = 100 }) {
  const [shown, setShown] = useState(pageSize);
  const explanations = isPhone.use() ? columns.filter(([, , style]) => style === "text wide") : [];
  if (rows.length === 0) return empty;
  const explain = (row) => explanations.map(([heading, cell]) => {
    const content = cell(row);
    return content && html`<tr class="explanation"><td colspan=${columns.length}>${explanations.length > 1 && `${heading}: `}${content}</td></tr>`;
  });
  return html`
    <div class="scroll" role="group" aria-label=${label} tabindex="0">
      <table>
        <thead><tr>${columns.map(([heading, , style]) => html`<th scope="col" class=${style}>${heading}</th>`)}</tr></thead>
        <tbody>
          ${rows.slice(0, shown).map((row, i) => html`
            <${Fragment} key=${rowKey?.(row) ?? i}>
              <tr>${columns.map(([, cell, style]) => html`<td class=${style}>${cell(row) ?? fmt.none}</td>`)}</tr>
              ${explain(row)}
            <//>`)}
        </tbody>
      </table>
    </div>
    ${rows.length > shown && html`<p class="more"><button onClick=${() => setShown(shown + 500)}>Show more (${fmt.count(rows.length - shown)} left)</button></p>`}`;
}

// Omitted says how many rows a list lacks, if any. Its children say where to find them.
export const Omitted = ({ count, noun, children }) => count > 0 && html`
  <p class="more muted">${fmt.plural(count, noun)} ${count > 1 ? "are" : "is"} not shown. ${children}</p>`;

// Filter is a search field for the route's parameter q. If the server does the search, a delay in milliseconds lets
// the user finish typing.
export function Filter({ label, delay, onChange }) {
  const [value, set] = useParam("q");
  const [draft, setDraft] = useState();
  const timer = useRef();
  useEffect(() => () => clearTimeout(timer.current), []);
  function commit(text) {
    (onChange ?? set)(text);
    setDraft(undefined);
  }
  function onInput({ target }) {
    if (!delay) return commit(target.value);
    setDraft(target.value);
    clearTimeout(timer.current);
    timer.current = setTimeout(commit, delay, target.value);
  }
  return html`<input type="search" aria-label=${label} placeholder=${label} value=${draft ?? value} onInput=${onInput} />`;
}

// Chip shows a filter that a link has set, and removes it.
export const Chip = ({ label, value, onChange }) => value && html`<button class="chip" onClick=${() => onChange("")}>Only ${label && label + " "}${value} ×</button>`;

// Select chooses between options of the form [value, text].
export const Select = ({ label, value, onChange, options }) => html`
  <select aria-label=${label} value=${value} onChange=${(e) => onChange(e.target.value)}>
    ${options.map(([option, text]) => html`<option value=${option}>${text}</option>`)}
  </select>`;

// Bar divides a horizontal bar between parts of the form [size, class]. The numbers must also appear as text.
export const Bar = ({ parts }) => html`
  <div class="bar" aria-hidden="true">${parts.map(([size, style]) => size > 0 && html`<i class=${style} style=${{ flexGrow: size }} />`)}</div>`;

// Tabs shows links of the form [text, href], one of which is current.
export const Tabs = ({ label, links, current }) => html`
  <nav class="tabs" aria-label=${label}>
    ${links.map(([text, link]) => html`<a href=${link} aria-current=${link === current ? "page" : undefined}>${text}</a>`)}
  </nav>`;
