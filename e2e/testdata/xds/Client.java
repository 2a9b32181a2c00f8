import com.google.protobuf.Empty;
import io.grpc.*;
import io.grpc.protobuf.ProtoUtils;
import io.grpc.stub.ClientCalls;

/** Makes one call to the target in the argument, and prints the response's fields. */
public class Client {
  public static void main(String[] args) {
    var channel = Grpc.newChannelBuilder(args[0], InsecureChannelCredentials.create()).build();
    var empty = ProtoUtils.marshaller(Empty.getDefaultInstance());
    var method = MethodDescriptor.newBuilder(empty, empty).setType(MethodDescriptor.MethodType.UNARY)
        .setFullMethodName("grpc.testing.TestService/UnaryCall").build();
    System.out.println(ClientCalls.blockingUnaryCall(channel, method, CallOptions.DEFAULT, Empty.getDefaultInstance()));
  }
}
