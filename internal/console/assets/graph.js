// A directed graph, drawn from top to bottom.
import { html } from "./ui.js";

/**
 * @typedef {{id: string, label: string, detail: string, link?: string, tone?: string}} Node
 * @typedef {{from: string, to: string, title: string, width: number, tone?: string}} Edge
 * @typedef {{x: number, y: number}} Point The middle of a node's top.
 */

const node = { width: 148, height: 46, characters: 16 };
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
  let y = margin;
  for (const layer of layers) {
    const ordered = layer.toSorted((a, b) => pull(a) - pull(b));
    for (let start = 0; start < ordered.length; start += columns) {
      const row = ordered.slice(start, start + columns);
      row.forEach((n, i) => places.set(n.id, { x: width / 2 + (i - (row.length - 1) / 2) * (node.width + gap.x), y }));
      y += node.height + gap.y;
    }
  }
  return { places, width, height: y - gap.y + margin };
}

/**
 * pathOf returns the curve from the bottom of one node to the top of another. It crosses rows in the gaps between
 * their nodes, so that it does not seem to touch those.
 * @param {Point} from
 * @param {Point} to
 * @param {Map<number, Point[]>} rows By their y, from the top.
 * @param {number} lane A shift that keeps it apart from others in the same gap.
 */
function pathOf(from, to, rows, lane) {
  const descends = to.y > from.y;
  const crossed = descends ? [...rows].filter(([y]) => from.y < y && y < to.y) : [...rows].filter(([y]) => to.y <= y && y <= from.y).reverse();
  const bend = gap.y / 2;
  let [x, y, heading] = [from.x, from.y + node.height, 1];
  let path = `M${x},${y}`;
  for (const [top, row] of crossed) {
    const gaps = row.flatMap((p) => [p.x - (node.width + gap.x) / 2, p.x + (node.width + gap.x) / 2]);
    const middle = (x + to.x) / 2;
    const passage = gaps.reduce((best, next) => (Math.abs(next - middle) < Math.abs(best - middle) ? next : best)) + lane;
    const [entry, exit, direction] = descends ? [top, top + node.height, 1] : [top + node.height, top, -1];
    path += ` C${x},${y + heading * bend} ${passage},${entry - direction * bend} ${passage},${entry} V${exit}`;
    [x, y, heading] = [passage, exit, direction];
  }
  const end = to.x + Math.max(-50, Math.min(50, (x - to.x) / 4));
  return `${path} C${x},${y + heading * bend} ${end},${to.y - 1.3 * bend} ${end},${to.y}`;
}

/** @param {string} label */
const shorten = (label) => (label.length > node.characters ? `${label.slice(0, node.characters - 8)}…${label.slice(-7)}` : label);

/** @param {{label: string, nodes: Node[], edges: Edge[], perRow: number}} props */
export function Graph({ label, nodes, edges, perRow }) {
  const { places, width, height } = layOut(nodes, edges, perRow);
  const rows = Map.groupBy(places.values(), (p) => p.y);
  /** @param {Edge} edge */
  const lane = (edge) => 5 * (([...places.keys()].indexOf(edge.from) % 3) - 1);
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
        <path class="edge ${e.tone}" d=${pathOf(at(e.from), at(e.to), rows, lane(e))} stroke-width=${e.width} marker-end="url(#arrow-${e.tone ?? "plain"})"><title>${e.title}</title></path>`)}
      ${nodes.map(box)}
    </svg>`;
}
