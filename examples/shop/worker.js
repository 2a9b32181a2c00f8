// Reports the number of products every ten seconds.
import { db } from "./db.js";

const report = () =>
  db.query("SELECT count(*) FROM products").then(
    ({ rows }) => console.log(`products: ${rows[0].count}`),
    (err) => console.error(err.message),
  );

report();
setInterval(report, 10_000);
process.on("SIGTERM", () => process.exit());
