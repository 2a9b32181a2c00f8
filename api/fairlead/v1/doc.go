// Package fairleadv1 contains the generated code for Fairlead's gRPC APIs. The operator APIs are
// defined in operator.proto and discovery.proto, and the route and view streams in view.proto.
package fairleadv1
