// An Express application that echoes request bodies. Like many, it does not handle SIGTERM.
const fs = require("node:fs");
const express = require("express");

const app = express();
app.post("/echo", express.raw({ type: () => true, limit: "2mb" }), (req, res) => {
  res.set("Release", fs.readFileSync("release", "utf8")).send(req.body);
});
app.listen(process.env.PORT);
