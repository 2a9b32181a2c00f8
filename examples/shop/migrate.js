// Applies the files in migrations/ that have not been applied yet, in one transaction.
import { readdirSync, readFileSync } from "node:fs";
import { db } from "./db.js";

const tx = await db.connect();
await tx.query("BEGIN; CREATE TABLE IF NOT EXISTS migrations (name text PRIMARY KEY)");
for (const name of readdirSync("migrations").sort()) {
  const { rowCount } = await tx.query("INSERT INTO migrations VALUES ($1) ON CONFLICT DO NOTHING", [name]);
  if (rowCount > 0) {
    console.log(`applying ${name}`);
    await tx.query(readFileSync(`migrations/${name}`, "utf8"));
  }
}
await tx.query("COMMIT");
tx.release();
await db.end();
