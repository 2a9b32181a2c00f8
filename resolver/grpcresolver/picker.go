package grpcresolver

import (
	"cmp"
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"sync"
	"time"

	"google.golang.org/grpc/balancer"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/connectivity"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/reflect/protoreflect"
	"google.golang.org/protobuf/reflect/protoregistry"

	"github.com/fairlead-platform/fairlead/internal/schema/naming"
	"github.com/fairlead-platform/fairlead/resolver"
	"github.com/fairlead-platform/fairlead/view"
)

// maxCandidates limits how many endpoints an RPC considers while looking for a ready connection.
const maxCandidates = 8

// InstanceTrailer is the trailer in which a server can return its instance ID. It lets the client
// detect that an unrelated instance has taken over the address; see [resolver.Stale].
const InstanceTrailer = "fairlead-instance"

// picker chooses a connection for each call. It is replaced whenever a connection changes state.
type picker struct {
	target *serviceTarget
	conns  map[endpointKey]*connection
	ready  []endpointKey
}

// Pick returns a ready connection. If the chosen endpoint is idle, Pick starts connecting to it and
// tries another.
func (p *picker) Pick(info balancer.PickInfo) (balancer.PickResult, error) {
	attempts, _ := info.Ctx.Value(rpcAttemptsKey{}).(*rpcAttempts)
	unary := isUnary(info.FullMethodName)
	options := slices.Clip(p.target.options)
	if attempts != nil {
		if retryOpts := attempts.retryOptions(); retryOpts != nil {
			// This delays only the one call: grpc-go holds no shared lock while it picks.
			if !p.target.r.AwaitRetry(info.Ctx, p.target.service, attempts.drops()) {
				return balancer.PickResult{}, status.Errorf(codes.Unavailable, "cannot retry the failed call: it may crash the last instance of %s", p.target.service)
			}
			return p.pickForRetry(attempts, unary, append(options, retryOpts...))
		}
	}
	connecting := false
	var last error
	for range maxCandidates {
		pick, err := p.target.r.Pick(p.target.service, options...)
		if err != nil {
			if len(options) == len(p.target.options) { // nothing was excluded, so connection state is not the cause
				return balancer.PickResult{}, err
			}
			break
		}
		options = append(options, pick.Exclude())
		c := p.conns[p.target.endpointKeyOf(&pick)]
		switch {
		case c == nil: // the balancer has not received this view yet
			connecting = true
		case c.loadState() == connectivity.Ready:
			return newPickResult(c, pick, attempts, unary), nil
		case c.loadState() == connectivity.TransientFailure:
			f, _ := c.failure.Load().(connFailure)
			last = f.err
			pick.Done(c.failureOutcome())
			continue
		default:
			c.sub.Connect() // no-op if already connecting
			connecting = true
		}
		pick.Done(resolver.Unknown)
	}
	if r, ok := p.pickAnyReady(attempts, unary); ok {
		return r, nil
	}
	if connecting {
		return balancer.PickResult{}, balancer.ErrNoSubConnAvailable
	}
	return balancer.PickResult{}, fmt.Errorf("cannot reach an instance of %s: %w", p.target.service, cmp.Or(last, errClosing))
}

// pickAnyReady returns any connected endpoint that matches the target's options, or false if none
// does. attempts is nil if retries are not configured.
func (p *picker) pickAnyReady(attempts *rpcAttempts, unary bool) (balancer.PickResult, bool) {
	if len(p.ready) == 0 {
		return balancer.PickResult{}, false
	}
	at := rand.IntN(len(p.ready))
	for i := range p.ready {
		k := p.ready[(at+i)%len(p.ready)]
		c := p.conns[k]
		if c == nil || k.id == "" || c.loadState() != connectivity.Ready {
			continue
		}
		options := append(slices.Clip(p.target.options), resolver.Instance(k.id))
		if pick, err := p.target.r.Pick(p.target.service, options...); err == nil {
			return newPickResult(c, pick, attempts, unary), true
		}
	}
	return balancer.PickResult{}, false
}

// pickForRetry picks an endpoint for another attempt at a failed RPC, spending one retry from the service's
// retry budget. If no untried endpoint is connected, it fails instead of waiting.
func (p *picker) pickForRetry(attempts *rpcAttempts, unary bool, options []resolver.Option) (balancer.PickResult, error) {
	pick, err := p.target.r.Pick(p.target.service, options...)
	if err != nil { // a status error stops grpc-go from retrying
		return balancer.PickResult{}, status.Errorf(codes.Unavailable, "cannot retry the failed call: %v", err)
	}
	if c := p.conns[p.target.endpointKeyOf(&pick)]; c != nil && c.loadState() == connectivity.Ready {
		return newPickResult(c, pick, attempts, unary), nil
	} else if c != nil {
		c.sub.Connect()
	}
	pick.Done(resolver.Unknown)
	options = slices.Concat(p.target.options, attempts.retryOptions()[1:]) // skip Retry: the budget is already charged
	for range maxCandidates {
		pick, err := p.target.r.Pick(p.target.service, options...)
		if err != nil {
			break
		}
		if c := p.conns[p.target.endpointKeyOf(&pick)]; c != nil && c.loadState() == connectivity.Ready {
			return newPickResult(c, pick, attempts, unary), nil
		}
		options = append(options, pick.Exclude())
		pick.Done(resolver.Unknown)
	}
	return balancer.PickResult{}, status.Errorf(codes.Unavailable, "cannot retry the failed call: no other instance of %s is connected", p.target.service)
}

// newPickResult tells gRPC to send an RPC over c and then report its outcome to pick. A failure is
// also added to attempts, if not nil. Latency is measured only for unary (non-streaming) RPCs.
func newPickResult(c *connection, pick resolver.Pick, attempts *rpcAttempts, unary bool) balancer.PickResult {
	id, start := pick.ID(), time.Now()
	var authority metadata.MD
	if host := pick.Host(); host != "" { // a gateway, which may answer with any instance
		id, authority = "", metadata.Pairs(":authority", host)
	}
	if unary { // a picker sees only the end of a call, which for unary calls is the response
		pick.BeginWait().Sent()
	}
	return balancer.PickResult{SubConn: c.sub, Metadata: authority, Done: func(d balancer.DoneInfo) {
		if attempts != nil && d.Err != nil && d.BytesSent {
			attempts.recordFailure(&pick, id != "" && !d.BytesReceived)
		}
		pick.DoneWith(classifyRPC(d, id, pick.FailureCodes()), resolver.Measurement{Busy: time.Since(start), ClientError: d.Err != nil})
	}}
}

// unaryMethods caches isUnary for registered methods.
var unaryMethods sync.Map

// isUnary reports whether "/service/method" is registered with protobuf and does not stream.
func isUnary(path string) bool {
	if unary, ok := unaryMethods.Load(path); ok {
		return unary.(bool)
	}
	name := protoreflect.FullName(strings.ReplaceAll(strings.TrimPrefix(path, "/"), "/", "."))
	d, _ := protoregistry.GlobalFiles.FindDescriptorByName(name) // nil if not registered
	method, ok := d.(protoreflect.MethodDescriptor)
	if !ok {
		return false
	}
	unary := !method.IsStreamingClient() && !method.IsStreamingServer()
	unaryMethods.Store(path, unary)
	return unary
}

// classifyRPC classifies a finished call to instance id.
func classifyRPC(d balancer.DoneInfo, id string, failures *view.FailureCodes) resolver.Outcome {
	if !d.BytesSent && !d.BytesReceived && d.Err == nil { // the call was never sent
		return resolver.Unknown
	}
	if ids := d.Trailer.Get(InstanceTrailer); id != "" && len(ids) > 0 && !naming.SameSlot(ids[0], id) {
		return resolver.Stale
	}
	unanswered := d.Err != nil && !d.BytesReceived
	switch code := status.Code(d.Err); {
	case code == codes.Canceled, unanswered && code == codes.ResourceExhausted: // the request was too large to send
		return resolver.Unknown
	case unanswered, failures.GRPCFailure(uint32(code)):
		return resolver.Failed
	}
	return resolver.Good
}

var errClosing = errors.New("connection is closing")

// errStale fails a handshake with an instance other than the picked one.
var errStale = errors.New("the address now belongs to a different instance")
