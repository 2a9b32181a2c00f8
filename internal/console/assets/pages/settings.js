// What does a service, pool or job run?
import { Card, Table, html } from "../ui.js";
import * as fmt from "../format.js";

const volumeText = ({ name, path, readOnly }) => `${name} at ${path}${readOnly ? " (read-only)" : ""}`;

// Settings shows a template's program, volumes and limits. It omits variables, which may hold credentials.
export function Settings({ template: { command = [], container = {}, resources = {} }, note }) {
  const rows = [
    ["Image", container.image],
    ["Command", [...command, ...(container.args ?? [])].join(" ")],
    ["Volumes", container.volumes?.map(volumeText).join(", ")],
    ["CPU limit", resources.milliCpu ? `${resources.milliCpu / 1000} CPU` : "none"],
    ["Memory limit", resources.memoryBytes ? fmt.bytes(resources.memoryBytes) : "none"],
  ].filter(([, value]) => value);
  return html`
    <${Card} title="Settings" note=${note}>
      <${Table} label="Settings" rows=${rows} columns=${[["Setting", ([name]) => name], ["Value", ([, value]) => value, "text"]]} />
    <//>`;
}
