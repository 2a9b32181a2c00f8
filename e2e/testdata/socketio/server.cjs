// A Socket.IO server that answers each message with its version and process ID.
const { Server } = require("socket.io");

const io = new Server(Number(process.env.PORT));
io.on("connection", (socket) => socket.on("hello", (reply) => reply(process.env.VERSION, process.pid)));
