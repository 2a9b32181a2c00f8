import pg from "pg";

export const db = new pg.Pool({ connectionString: process.env.DATABASE_URL });

// The pool replaces a connection that the database has closed.
db.on("error", (err) => console.error(err.message));
