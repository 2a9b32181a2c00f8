// Which certificates are in use, and when do they expire?
import { useMay } from "../actions.js";
import { useQuery } from "../api.js";
import { href } from "../state.js";
import { Ago, Badge, Card, Notice, Prose, Table, html, loaded } from "../ui.js";
import * as fmt from "../format.js";

/**
 * @typedef {object} Certificate A GatewayCertificate message.
 * @property {string} hostName
 * @property {string} service
 * @property {string} gateway
 * @property {boolean} [acme]
 * @property {string} [notAfter]
 * @property {{reason: string, message: string}} [condition]
 * @property {boolean} [needsAttention]
 * @typedef {{fingerprint: string, expires: string}} Root
 */

/** @param {Certificate} certificate */
function detail({ condition }) {
  if (!condition) return "The gateway is disconnected, so this is what it last reported.";
  return condition.reason === "CertificateReady" ? undefined : html`<${Prose} text=${condition.message} />`;
}

/** @type {[string, (certificate: Certificate) => unknown, string?][]} */
const columns = [
  ["Expires", (c) => html`<${Ago} time=${c.notAfter} />`],
  ["Service", (c) => html`<a href=${href("services", c.service)}>${c.service}</a>`, "wide"],
  ["Gateway", (c) => c.gateway, "wide"],
  ["Source", (c) => (c.acme ? "ACME" : "file"), "wide"],
  ["Detail", detail, "text wide"],
];

// certificates is a kind of infrastructure.
export const certificates = {
  title: "Certificates", procedure: "OverviewAPIService/ListCertificates", purpose: "Gateways serve HTTPS with these certificates.",
  command: "fairlead gateway --https :443 --acme-email you@example.com", columns, footer: Authority,
  name: (/** @type {Certificate} */ c) => c.hostName,
  key: (/** @type {Certificate} */ c) => `${c.hostName} ${c.service} ${c.gateway}`,
  state: (/** @type {Certificate} */ c) => c.condition?.reason.replace(/^Certificate/, "") ?? "unknown",
  tone: (/** @type {Certificate} */ c) => (c.needsAttention ? "bad" : undefined),
};

/** @type {[string, (root: Root & {signs: boolean}) => unknown, string?][]} */
const rootColumns = [
  ["Fingerprint", (r) => html`<code>${r.fingerprint}</code>`, "name"],
  ["Use", (r) => (r.signs ? "signs" : "trusted")],
  ["Expires", (r) => html`<${Ago} time=${r.expires} />`],
];

// Authority shows the cluster's own CA, which only administrators may inspect.
function Authority() {
  const isAllowed = useMay("identities.manage");
  const query = useQuery("CAAPIService/GetCAStatus", isAllowed ? {} : null, { interval: 10 });
  /** @param {{status: {roots: Root[], dependentCount?: number}}} data */
  const table = ({ status: { roots, dependentCount } }) => html`
    ${dependentCount && html`<${Notice} tone="warn">Identities that have not caught up with the rotation: ${fmt.count(dependentCount)}.<//>`}
    <${Table} label="Roots" rows=${roots.map((root, i) => ({ ...root, signs: i === 0 }))} columns=${rootColumns} />`;
  return isAllowed && html`
    <${Card} title="Certificate authority" note="It identifies hosts, gateways and services to one another."
      tools=${query.data && html`<${Badge} state=${query.data.status.phase} />`}>
      ${loaded(query, table)}
    <//>`;
}
