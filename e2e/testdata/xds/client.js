// Makes one call to the target in the argument, and prints the encoded response.
const grpc = require('@grpc/grpc-js');
require('@grpc/grpc-js-xds').register();

const client = new grpc.Client(process.argv[2], grpc.credentials.createInsecure());
const raw = (bytes) => bytes;
client.makeUnaryRequest('/grpc.testing.TestService/UnaryCall', raw, raw, Buffer.alloc(0), (err, response) => {
  if (err) throw err;
  console.log(response.toString());
  process.exit(); // the xDS streams would keep the process alive
});
