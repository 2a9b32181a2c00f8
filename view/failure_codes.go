package view

import "slices"

// FailureCodes lists the responses that count as failures of the instance that sent them. It comes from
// the service's health contract. Requests that get no response always count as failures.
type FailureCodes struct {
	// HTTP lists HTTP status codes in ascending order. Empty means 429 and 500 to 599.
	HTTP []uint32 `json:"http,omitempty"`
	// GRPC lists gRPC status codes in ascending order. Empty means Unknown, DeadlineExceeded,
	// ResourceExhausted, Internal, Unavailable and DataLoss.
	GRPC         []uint32  `json:"grpc,omitempty"`
	Unrecognized RawFields `json:"unrecognized,omitempty"` // fields added by a newer server
}

// HTTPFailure reports whether a response with the HTTP status code counts as a failure.
func (f *FailureCodes) HTTPFailure(status int) bool {
	if len(f.HTTP) == 0 {
		return status >= 500 || status == 429
	}
	return slices.Contains(f.HTTP, uint32(status))
}

var defaultGRPCFailures = []uint32{2, 4, 8, 13, 14, 15}

// GRPCFailure reports whether a call that ended with the gRPC status code counts as a failure.
func (f *FailureCodes) GRPCFailure(code uint32) bool {
	if len(f.GRPC) == 0 {
		return slices.Contains(defaultGRPCFailures, code)
	}
	return slices.Contains(f.GRPC, code)
}
