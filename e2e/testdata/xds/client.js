// Calls the target in the argument twice, and prints the second response in encoded form. The pause
// lets the client's outlier detection run, which it does every five seconds.
const grpc = require('@grpc/grpc-js');
require('@grpc/grpc-js-xds').register();

const client = new grpc.Client(process.argv[2], grpc.credentials.createInsecure());
const raw = (bytes) => bytes;

function call(done) {
  client.makeUnaryRequest('/grpc.testing.TestService/UnaryCall', raw, raw, Buffer.alloc(0), (err, response) => {
    if (err) throw err;
    done(response);
  });
}

call(() => setTimeout(call, 7000, (response) => {
  console.log(response.toString());
  process.exit(); // the xDS streams would keep the process alive
}));
