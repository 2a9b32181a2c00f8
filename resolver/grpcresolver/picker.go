package grpcresolver

import (
	"cmp"
	"context"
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
	"github.com/fairlead-platform/fairlead/internal/schema/rules"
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

// Pick returns a ready connection to the call's destination.
func (p *picker) Pick(info balancer.PickInfo) (balancer.PickResult, error) {
	a := attempt{picker: p, unary: isUnary(info.FullMethodName)}
	// The context of another channel's call may have been passed on, for example by an interceptor.
	c, _ := info.Ctx.Value(callKey{}).(*call)
	if c == nil || c.target.resolverBuilder != p.target.resolverBuilder || c.target.service != p.target.service {
		var err error
		if a.route, err = p.target.decide(info.Ctx, info.FullMethodName); err == nil {
			a.metadata, err = a.addedMetadata()
		}
		if err != nil {
			return balancer.PickResult{}, err
		}
		return a.pickReady(a.options)
	}
	if a.route = c.route; a.rule().Retry == nil && len(p.target.retries.Idempotent) == 0 {
		return a.pickReady(a.options)
	}
	a.call = c
	exclusions, droppedBy, isNew := c.nextAttempt()
	if len(exclusions) == 0 {
		return a.pickReady(a.options)
	}
	if isNew {
		if err := a.allowRetry(info.Ctx, droppedBy); err != nil { // a status error stops grpc-go from retrying
			return balancer.PickResult{}, status.Errorf(codes.Unavailable, "cannot retry the failed call: %v", err)
		}
	}
	result, err := a.pickReady(slices.Concat(a.options, exclusions))
	switch {
	case err == nil:
	case a.rule().Retry == nil: // the application's own retries do not wait for a connection
		err = status.Errorf(codes.Unavailable, "cannot retry the failed call: no other instance of %s is connected", a.service)
	case !errors.Is(err, balancer.ErrNoSubConnAvailable):
		return a.pickReady(a.options)
	}
	return result, err
}

// attempt is the state of one call to Pick.
type attempt struct {
	*route
	picker   *picker
	call     *call // nil unless failures may be retried
	unary    bool
	metadata metadata.MD // to add to the call's
}

// allowRetry spends one retry from the service's budget, unless the retry could crash its last instance.
func (a *attempt) allowRetry(ctx context.Context, droppedBy []string) error {
	r := a.picker.target.r
	if !r.AwaitRetry(ctx, a.service, droppedBy) { // this delays only the one call: grpc-go holds no shared lock
		return fmt.Errorf("it may crash the last instance of %s", a.service)
	}
	pick, err := r.Pick(a.service, append(slices.Clip(a.options), resolver.Retry())...)
	pick.Done(resolver.Unknown)
	return err
}

// pickReady returns a ready connection that satisfies options. If the chosen endpoint is idle, it starts connecting to
// it and tries another.
func (a *attempt) pickReady(options []resolver.Option) (balancer.PickResult, error) {
	p, remaining, connecting := a.picker, slices.Clip(options), false
	var last error
	for range maxCandidates {
		pick, err := p.target.r.Pick(a.service, remaining...)
		if err != nil {
			if len(remaining) == len(options) { // nothing was excluded, so connection state is not the cause
				return balancer.PickResult{}, err
			}
			break
		}
		remaining = append(remaining, pick.Exclude())
		c := p.conns[a.endpointKeyOf(&pick)]
		switch {
		case c == nil && a.session != nil && a.isSessionsOnly(&pick):
			pick.Done(resolver.Unknown)
			continue
		case c == nil: // the balancer has not received this view yet
			p.target.require(a.route)
			connecting = true
		case c.loadState() == connectivity.Ready:
			return a.newPickResult(c, pick), nil
		case c.loadState() == connectivity.TransientFailure:
			last = c.lastFailure()
			pick.DoneWith(c.failureOutcome(), resolver.Measurement{ConnectionLost: true})
			continue
		default:
			c.sub.Connect() // no-op if already connecting
			connecting = true
		}
		pick.Done(resolver.Unknown)
		if a.session != nil && (c == nil || c.lastFailure() == nil) { // a session waits for its instance
			return balancer.PickResult{}, balancer.ErrNoSubConnAvailable
		}
	}
	if r, ok := a.pickAnyReady(options); ok {
		return r, nil
	}
	if connecting {
		return balancer.PickResult{}, balancer.ErrNoSubConnAvailable
	}
	return balancer.PickResult{}, fmt.Errorf("cannot reach an instance of %s: %w", a.service, cmp.Or(last, errClosing))
}

// isSessionsOnly reports whether a token from another client has selected an instance of a replaced revision. The
// channel has no connection to it; see mayUse.
func (a *attempt) isSessionsOnly(pick *resolver.Pick) bool {
	current, _ := a.picker.target.r.Resolve(a.service)
	return current.View != nil && cmp.Or(current.View.Standby, current.View).IsSessionsOnly(pick.Endpoint().Revision)
}

// pickAnyReady returns any connected endpoint of the destination that matches options, or false if none does.
func (a *attempt) pickAnyReady(options []resolver.Option) (balancer.PickResult, bool) {
	p := a.picker
	if len(p.ready) == 0 {
		return balancer.PickResult{}, false
	}
	at := rand.IntN(len(p.ready))
	for i := range p.ready {
		k := p.ready[(at+i)%len(p.ready)]
		c := p.conns[k]
		if c == nil || k.id == "" || k.destination != a.destination || c.loadState() != connectivity.Ready {
			continue
		}
		if pick, err := p.target.r.Pick(a.service, append(slices.Clip(options), resolver.Instance(k.id))...); err == nil {
			return a.newPickResult(c, pick), true
		}
	}
	return balancer.PickResult{}, false
}

// newPickResult tells gRPC to send an RPC over c and then report its outcome to pick. Latency is measured only for
// unary (non-streaming) RPCs.
func (a *attempt) newPickResult(c *connection, pick resolver.Pick) balancer.PickResult {
	id, start, md, call := pick.ID(), time.Now(), a.metadata, a.call
	if host := pick.Host(); host != "" { // a gateway, which may answer with any instance
		id, md = "", metadata.Join(md, metadata.Pairs(":authority", host))
		if a.session != nil { // the gateway does not know the rule
			md.Set(rules.SessionHeader, a.session.Value)
		}
	}
	if a.unary { // a picker sees only the end of a call, which for unary calls is the response
		pick.BeginWait().Sent()
	}
	timesOut := a.rule().AttemptTimeout > 0
	return balancer.PickResult{SubConn: c.sub, Metadata: md, Done: func(d balancer.DoneInfo) {
		if call != nil && d.Err != nil && d.BytesSent {
			timedOut := timesOut && status.Code(d.Err) == codes.DeadlineExceeded
			call.recordFailure(&pick, id != "" && !d.BytesReceived && !timedOut)
		}
		lost := !d.BytesReceived && status.Code(d.Err) != codes.DeadlineExceeded
		pick.DoneWith(classifyRPC(d, id, pick.FailureCodes()), resolver.Measurement{Busy: time.Since(start), ClientError: d.Err != nil, ConnectionLost: lost})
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
