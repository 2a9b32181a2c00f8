// A directed graph, drawn from top to bottom.
import { html } from "./ui.js";

/**
 * @typedef {{id: string, label: string, detail: string, link?: string, tone?: string}} Node
 * @typedef {{from: string, to: string, title: string, width: number, tone?: string}} Edge
 * @typedef {{x: number, y: number}} Point The middle of a node's top.
 */

const node = { width: 148, height: 46, characters: 19 };
const gap = { x: 24, y: 54 };
const margin = 28;

/**
 * depthsOf puts each node below all that lead to it, except by the edges that close a cycle.
 * @param {Node[]} nodes
 * @param {Edge[]} edges
 */
function depthsOf(nodes, edges) {
  const outgoing = Map.groupBy(edges, (e) => e.from);
  const targets = new Set(edges.map((e) => e.to));
  const seen = new Set();
  /** @type {string[]} */
  const order = [];
  /** @param {string} id */
  function visit(id) {
    if (seen.has(id)) return;
    seen.add(id);
    outgoing.get(id)?.forEach((e) => visit(e.to));
    order.unshift(id);
  }
  nodes.toSorted((a, b) => Number(targets.has(a.id)) - Number(targets.has(b.id))).forEach((n) => visit(n.id));
  const depths = new Map(order.map((id) => [id, 0]));
  for (const [i, id] of order.entries()) {
    for (const { to } of outgoing.get(id) ?? []) {
      if (order.indexOf(to) > i) depths.set(to, Math.max(depths.get(to) ?? 0, (depths.get(id) ?? 0) + 1));
    }
  }
  return depths;
}

/**
 * layOut gives each depth one or more rows, and puts nodes near those that lead to them. The result does not depend
 * on the order of the arguments, so nodes stay in place while only rates change.
 * @param {Node[]} nodes
 * @param {Edge[]} edges
 * @param {number} perRow
 */
function layOut(nodes, edges, perRow) {
  const sorted = nodes.toSorted((a, b) => a.id.localeCompare(b.id));
  const depths = depthsOf(sorted, edges.toSorted((a, b) => a.to.localeCompare(b.to)));
  const layers = [...Map.groupBy(sorted, (n) => depths.get(n.id) ?? 0)].sort(([a], [b]) => a - b).map(([, layer]) => layer);
  const columns = Math.min(perRow, Math.max(...layers.map((layer) => layer.length)));
  const width = columns * (node.width + gap.x) - gap.x + 2 * margin;
  /** @type {Map<string, Point>} */
  const places = new Map();
  /** @param {Node} target */
  function pull(target) {
    const xs = edges.flatMap((e) => (e.to === target.id ? (places.get(e.from)?.x ?? []) : []));
    return xs.reduce((sum, x) => sum + x, 0) / (xs.length || 1);
  }
  let y = 2;
  for (const layer of layers) {
    const ordered = layer.toSorted((a, b) => pull(a) - pull(b));
    for (let start = 0; start < ordered.length; start += columns) {
      const row = ordered.slice(start, start + columns);
      row.forEach((n, i) => places.set(n.id, { x: width / 2 + (i - (row.length - 1) / 2) * (node.width + gap.x), y }));
      y += node.height + gap.y;
    }
  }
  return { places, width, height: y - gap.y + 2 };
}

/**
 * pathOf returns the curve of an edge. Unless it leads to the next row, it runs beside the nodes, so that it does
 * not seem to end at those in between.
 * @param {Point} from
 * @param {Point} to
 */
function pathOf(from, to) {
  const bottom = from.y + node.height;
  if (to.y - bottom === gap.y) {
    const end = to.x + Math.max(-50, Math.min(50, (from.x - to.x) / 5));
    return `M${from.x},${bottom} C${from.x},${bottom + gap.y / 2} ${end},${bottom + gap.y / 3} ${end},${to.y}`;
  }
  const side = to.y > from.y ? 1 : -1;
  const [start, end] = [from, to].map((p) => p.x + (side * node.width) / 2);
  const bend = (side > 0 ? Math.max(start, end) : Math.min(start, end)) + side * margin;
  return `M${start},${from.y + 32} C${bend},${from.y + 44} ${bend},${to.y + 2} ${end},${to.y + 14}`;
}

/** @param {string} label */
const shorten = (label) => (label.length > node.characters ? `${label.slice(0, node.characters - 8)}…${label.slice(-7)}` : label);

/** @param {{label: string, nodes: Node[], edges: Edge[], perRow: number}} props */
export function Graph({ label, nodes, edges, perRow }) {
  const { places, width, height } = layOut(nodes, edges, perRow);
  /** @param {string} id */
  const at = (id) => /** @type {Point} */ (places.get(id));
  /** @param {Node} n */
  function box(n) {
    const { x, y } = at(n.id);
    const shape = html`
      <title>${n.label}</title>
      <rect x=${x - node.width / 2} y=${y} width=${node.width} height=${node.height} rx="8" />
      <text x=${x} y=${y + 19}>${shorten(n.label)}</text>
      <text x=${x} y=${y + 36} class="detail">${n.detail}</text>`;
    return n.link ? html`<a key=${n.id} class="node ${n.tone}" href=${n.link}>${shape}</a>` : html`<g key=${n.id} class="node">${shape}</g>`;
  }
  const arrows = [...new Set(edges.map((e) => e.tone ?? "plain"))].map((tone) => html`
    <marker id="arrow-${tone}" class=${tone} markerUnits="userSpaceOnUse" markerWidth="10" markerHeight="10" refX="9" refY="5" orient="auto"><path d="M0,0 L10,5 L0,10 Z" /></marker>`);
  return html`
    <svg class="graph" role="group" aria-label=${label} viewBox="0 0 ${width} ${height}" width=${width}>
      <defs>${arrows}</defs>
      ${edges.map((e) => html`
        <path class="edge ${e.tone}" d=${pathOf(at(e.from), at(e.to))} stroke-width=${e.width} marker-end="url(#arrow-${e.tone ?? "plain"})"><title>${e.title}</title></path>`)}
      ${nodes.map(box)}
    </svg>`;
}
