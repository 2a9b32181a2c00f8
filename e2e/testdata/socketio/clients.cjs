// Runs 20 long-polling Socket.IO clients of the URL in the first argument, and reports on their sessions.
const http = require("node:http");
const { setTimeout: sleep } = require("node:timers/promises");
const { io } = require("socket.io-client");

const clients = 20;
const messages = 10;
const agent = new http.Agent({ autoSelectFamily: false, lookup: (name, options, done) => done(null, "127.0.0.1", 4) });
const finished = {}; // by version, the server process with which each client has exchanged its messages

async function run(client) {
  // Without withCredentials, a client in Node.js discards cookies.
  const socket = io(process.argv[2], { transports: ["polling"], withCredentials: true, forceNew: true, agent, reconnectionDelay: 200 });
  let answers = 0;
  const broken = (cause) => {
    answers = 0;
    console.log(`broken session: ${cause}`);
  };
  socket.on("connect_error", broken).on("disconnect", broken);
  for (;; await sleep(100)) {
    if (!socket.connected) continue;
    const [version, pid] = await new Promise((resolve) => socket.timeout(60000).emit("hello", (err, ...reply) => resolve(reply)));
    if (!version || ++answers !== messages) continue;
    const servers = (finished[version] ??= new Map()).set(client, pid);
    if (servers.size === clients) console.log(`all clients use version ${version} on ${new Set(servers.values()).size} instances`);
  }
}

for (let client = 0; client < clients; client++) run(client);
