// Lists the products.
import { createServer } from "node:http";
import { db } from "./db.js";

const server = createServer(async (_request, response) => {
  try {
    const { rows } = await db.query("SELECT * FROM products ORDER BY name");
    response.end(JSON.stringify(rows) + "\n");
  } catch (err) {
    console.error(err.message);
    response.writeHead(500).end();
  }
}).listen(8000);

process.on("SIGTERM", () => server.close(() => db.end()));
