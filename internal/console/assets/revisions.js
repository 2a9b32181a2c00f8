// What the pages derive from a service's revisions.

/**
 * @typedef {{traffic?: {revision: string, percent?: number}[], revisions?: {name: string, state: string, reasonCode?: string}[]}} Status
 */

const colors = 5; // as in style.css

/**
 * revisionColors returns a function that names the color of each revision that has traffic, and of the others given.
 * The first five all differ, and each keeps the color of its number unless an earlier one has taken it.
 * @param {Status | undefined} status
 * @param {string[]} others
 * @returns {(revision: string) => string | undefined}
 */
export function revisionColors(status, others = []) {
  const serving = (status?.traffic ?? []).filter((t) => t.percent).map((t) => t.revision).sort();
  /** @type {Map<string, number>} */
  const assigned = new Map();
  for (const name of [...new Set([...serving, ...others])].slice(0, colors)) {
    let color = Number(name.match(/\d{0,9}$/)?.[0]) % colors;
    while ([...assigned.values()].includes(color)) color = (color + 1) % colors;
    assigned.set(name, color);
  }
  return (revision) => (assigned.has(revision) ? "series" + assigned.get(revision) : undefined);
}

/**
 * rollbackTargets returns the revisions that have worked, and do not have all of the traffic, newest first.
 * @param {Status} status
 */
export function rollbackTargets({ traffic = [], revisions = [] }) {
  const current = traffic.find((t) => t.percent === 100)?.revision;
  // A revision that failed keeps its reason code after it is retired.
  const working = revisions.filter((r) => !r.reasonCode && !["pending", "failed"].includes(r.state));
  return working.map((r) => r.name).filter((name) => name !== current).toReversed();
}
