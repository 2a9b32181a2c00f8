// Backups, their schedules, and volumes.
import { useQuery } from "../api.js";
import { Ago, Badge, Card, Empty, Notice, Page, Prose, Table, html, loaded } from "../ui.js";
import * as fmt from "../format.js";
import { VolumeHistory } from "./history.js";

/**
 * The messages as JSON, in which a 64-bit number is a string.
 * @typedef {{volume: string, sizeBytes?: string}} VolumeCopy
 * @typedef {{id: string, time: string, schedule?: string, location: string, sizeBytes?: string, writtenBytes?: string,
 *   volumes?: VolumeCopy[], omitted?: {volume: string}[], undo?: boolean}} Backup
 * @typedef {{name: string, host?: string, sizeBytes?: string, workloads?: string[], problem?: string}} Volume
 * @typedef {{name: string, state?: string, problems?: {message: string}[], backupSchedule: {schedule: string, to: string},
 *   backupScheduleStatus?: {lastBackup?: string, lastDrill?: string, progress?: object}}} Schedule
 */

const scheduleCommand = "fairlead set backup/nightly schedule='0 3 * * *' to=s3://NAME/PREFIX passphrase=@FILE";

/** @param {string | undefined} time */
const ago = (time) => time && html`<${Ago} time=${time} />`;

/** @param {string | undefined} bytes */
const size = (bytes) => (bytes === undefined ? undefined : fmt.bytes(Number(bytes)));

/** @type {[string, (s: Schedule) => unknown, string?][]} */
const scheduleColumns = [
  ["Name", (s) => s.name],
  ["State", (s) => html`<${Badge} state=${s.backupScheduleStatus?.progress ? "running" : s.state?.replace("STATE_", "")} />`],
  ["Schedule", (s) => s.backupSchedule.schedule, "wide"],
  ["Location", (s) => s.backupSchedule.to, "text wide"],
  ["Last backup", (s) => ago(s.backupScheduleStatus?.lastBackup)],
  ["Last drill", (s) => ago(s.backupScheduleStatus?.lastDrill), "wide"],
];

/** @type {[string, (b: Backup) => unknown, string?][]} */
const backupColumns = [
  ["Time", (b) => fmt.dateTime(b.time)],
  ["ID", (b) => b.id, "wide"],
  ["Made by", (b) => (b.undo ? "volume restore" : b.schedule ?? "command"), "wide"],
  ["Size", (b) => size(b.sizeBytes), "number"],
  ["New", (b) => size(b.writtenBytes ?? "0"), "number wide"],
  ["Volumes", (b) => b.volumes?.map((v) => `${v.volume} (${size(v.sizeBytes)})`).join(", "), "text"],
  ["Omitted", (b) => b.omitted?.map((v) => v.volume).join(", "), "text wide"],
  ["Location", (b) => b.location, "text wide"],
];

/**
 * @param {Backup[]} backups newest first
 * @returns {[string, (v: Volume) => unknown, string?][]}
 */
const volumeColumns = (backups) => [
  ["Name", (v) => v.name],
  ["Host", (v) => v.host, "wide"],
  ["Size", (v) => size(v.sizeBytes), "number"],
  ["Used by", (v) => v.workloads?.join(", "), "text wide"],
  ["Last backup", (v) => ago(backups.find((b) => !b.undo && b.volumes?.some((copy) => copy.volume === v.name))?.time)],
  ["Problem", (v) => v.problem && html`<${Badge} state=${v.problem} tone="bad" />`],
];

export function Backups() {
  const history = useQuery("BackupScheduleAPIService/ListBackups", {}, { interval: 10, maxInterval: 60 });
  const schedules = useQuery("ResourceService/ListResources", { kind: "BackupSchedule" }, { interval: 3, maxInterval: 60 });
  // Hosts measure their volumes for each call.
  const volumes = useQuery("VolumeAPIService/ListVolumes", {}, { interval: 60, maxInterval: 300 });
  /** @type {Backup[]} */
  const backups = history.data?.backups ?? [];
  /** @type {string[]} */
  const unprotected = history.data?.unprotectedVolumes ?? [];
  /** @type {Schedule[]} */
  const all = schedules.data?.resources ?? [];
  return html`
    <${Page} title="Backups">
      ${unprotected.length > 0 && html`<${Notice} tone="warn">These volumes have no recent backup: ${unprotected.join(", ")}.<//>`}
      ${all.flatMap((s) => s.problems ?? []).map((p) => html`<${Notice} tone="bad"><${Prose} text=${p.message} /><//>`)}
      <${Card} title="Schedules">
        ${loaded(schedules, () => html`<${Table} label="Schedules" rows=${all} columns=${scheduleColumns}
          empty=${html`<${Empty} text="No backup is scheduled. To add a schedule, run:" command=${scheduleCommand} />`} />`)}
      <//>
      <${Card} title="Volumes">
        ${loaded(volumes, () => html`<${Table} label="Volumes" rows=${volumes.data.volumes} columns=${volumeColumns(backups)}
          empty=${html`<${Empty} text="There are no volumes." />`} />`)}
      <//>
      ${volumes.data?.volumes && html`<${VolumeHistory} volumes=${volumes.data.volumes.map((/** @type {Volume} */ v) => v.name)} />`}
      <${Card} title="Latest backups" note="Up to 200, newest first.">
        ${loaded(history, () => html`<${Table} label="Latest backups" rows=${backups} columns=${backupColumns}
          empty=${html`<${Empty} text="There are no backups yet." />`} />`)}
      <//>
    <//>`;
}
