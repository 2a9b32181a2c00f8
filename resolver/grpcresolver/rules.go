package grpcresolver

import (
	"cmp"
	"context"
	"errors"
	"math/rand/v2"
	"net/http"
	"net/url"
	"slices"
	"strings"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/status"

	"github.com/fairlead-platform/fairlead/internal/base/retry"
	"github.com/fairlead-platform/fairlead/internal/schema/rules"
	"github.com/fairlead-platform/fairlead/resolver"
)

// route is where one call goes.
type route struct {
	destination
	options []resolver.Option
	// These are zero unless routing rules apply.
	decision rules.Decision
	table    *rules.Table
	header   http.Header    // the call's metadata
	session  *rules.Session // nil unless the call has the header that its rule names for affinity
}

// rule returns the call's rule, or one without settings.
func (r *route) rule() *rules.Rule {
	if r.decision.Entry == nil {
		return &noRule
	}
	return r.decision.Rule
}

var noRule rules.Rule

// decide applies the service's rules to a call. An error is a status if the rules cause it.
func (t *serviceTarget) decide(ctx context.Context, method string) (*route, error) {
	table, err := t.router.Rules(t.service, t.options)
	if table == nil {
		return &t.direct, err
	}
	md, _ := metadata.FromOutgoingContext(ctx)
	header := make(http.Header, len(md)+1)
	for name, values := range md {
		header[http.CanonicalHeaderKey(name)] = values
	}
	header.Set("Content-Type", "application/grpc")
	host := strings.ToLower(strings.TrimSuffix((&url.URL{Host: t.authority}).Hostname(), "."))
	request := rules.Request{Scheme: "http", Authority: t.authority, Host: host, Method: http.MethodPost, Path: method, Header: header}
	d := table.Decide(&request, rand.Uint32())
	switch {
	case d.Entry != nil && changesURL(d.Rule):
		return nil, status.Errorf(codes.Unavailable, "cannot call %s: %s: %s", t.service, d.Describe(), noURLs)
	case d.Reason == rules.ReasonNoRule:
		return nil, status.Errorf(codes.Unimplemented, "cannot call %s: %s", t.service, d.Explain())
	case d.Backend == nil:
		return nil, status.Errorf(codes.Unavailable, "cannot call %s: %s", t.service, d.Explain())
	}
	options, err := t.router.BackendOptions(ctx, t.service, &d, header, t.options)
	if err != nil && ctx.Err() != nil {
		err = status.FromContextError(ctx.Err()).Err()
	}
	r := &route{destination{d.Backend.Service, d.Backend.Tag, d.Backend.Port}, options, d, table, header, nil}
	if a := d.Rule.Affinity; a != nil && a.Header != "" {
		if s, options := t.router.Session(r.service, a, header, options); s.HasKey() {
			r.session, r.options = s, options
		}
	}
	return r, err
}

// The reasons for which a rule is not applied in full.
const (
	noURLs        = "gRPC calls cannot be redirected or rewritten, so they fail"
	noInterceptor = "dial with grpcresolver.DialOptions to apply its timeouts, retries and metadata replacements"
)

func changesURL(r *rules.Rule) bool { return r.Redirect != nil || r.Rewrite != nil }

// unapplied returns the reasons why the channel cannot apply all of e.
func (t *serviceTarget) unapplied(e *rules.Entry) (reasons []string) {
	r := e.Rule
	if changesURL(r) {
		return []string{noURLs}
	}
	edits := []rules.Edits{r.Edits}
	for _, b := range r.Backends {
		edits = append(edits, b.Edits)
	}
	var replaces, editsResponse bool
	var names []string
	for _, f := range e.Match.Headers {
		if !strings.EqualFold(f.Name, "Content-Type") {
			names = append(names, f.Name)
		}
	}
	if r.Affinity != nil {
		names = append(names, r.Affinity.Header)
	}
	for _, edit := range edits {
		replaces = replaces || len(edit.Request.Remove)+len(edit.Request.Set) > 0
		editsResponse = editsResponse || len(edit.Response.Remove)+len(edit.Response.Set)+len(edit.Response.Add) > 0
		names = append(names, edit.Request.Remove...)
		for _, h := range slices.Concat(edit.Request.Set, edit.Request.Add) {
			names = append(names, h.Name)
		}
	}
	if !t.intercepted && (replaces || r.Timeout > 0 || r.AttemptTimeout > 0 || r.Retry != nil) {
		reasons = append(reasons, noInterceptor)
	}
	if i := slices.IndexFunc(names, isReserved); i >= 0 {
		reasons = append(reasons, "grpc-go controls the header "+names[i])
	}
	if len(r.Mirrors) > 0 {
		reasons = append(reasons, "the Go gRPC client sends no copies to mirrors")
	}
	if editsResponse {
		reasons = append(reasons, "the Go gRPC client does not change response metadata")
	}
	if r.Affinity != nil && r.Affinity.Header == "" {
		reasons = append(reasons, "gRPC clients keep no cookies; use a header for affinity")
	}
	return reasons
}

// isReserved reports whether grpc-go sets or encodes a header after a balancer has seen the call's metadata.
func isReserved(name string) bool {
	name = strings.ToLower(name)
	return name == "content-type" || name == "user-agent" || name == "te" ||
		strings.HasPrefix(name, "grpc-") || strings.HasSuffix(name, "-bin")
}

// editedMetadata returns the call's metadata after the rule's changes.
func (r *route) editedMetadata() metadata.MD {
	header := r.header.Clone()
	r.decision.EditRequest(header)
	md := make(metadata.MD, len(header))
	for name, values := range header {
		if len(values) > 0 && name != "Content-Type" {
			md[strings.ToLower(name)] = values
		}
	}
	return md
}

// addedMetadata is editedMetadata for a picker, which can only append. It fails if the call has a value that the rule
// replaces or removes, because that may be meant to keep the value from the back end.
func (r *route) addedMetadata() (metadata.MD, error) {
	if r.table == nil {
		return nil, nil
	}
	md := r.editedMetadata()
	for name, own := range r.header {
		if name = strings.ToLower(name); name == "content-type" {
			continue
		}
		if len(md[name]) < len(own) || !slices.Equal(md[name][:len(own)], own) {
			return nil, status.Errorf(codes.Unavailable, "cannot change the metadata %s for %s: %s", name, r.decision.Describe(), noInterceptor)
		}
		if md[name] = md[name][len(own):]; len(md[name]) == 0 {
			delete(md, name)
		}
	}
	return md, nil
}

// begin decides a call's route before grpc-go starts it, and returns the context for its attempts. The call is nil if
// the channel's target is not a Fairlead service.
func (b *resolverBuilder) begin(
	ctx context.Context, cc *grpc.ClientConn, method string, options []grpc.CallOption,
) (context.Context, *call, error) {
	t := b.targetOf(cc)
	if t == nil {
		return ctx, nil, nil
	}
	r, err := t.decide(ctx, method)
	for errors.Is(err, resolver.ErrNoView) && waitsForReady(options) {
		missing, _ := errors.AsType[*resolver.PickError](err)
		if b.r.Await(ctx, missing.Service) != nil {
			return nil, nil, status.FromContextError(ctx.Err()).Err()
		}
		r, err = t.decide(ctx, method)
	}
	if _, isStatus := status.FromError(err); !isStatus {
		err = status.Error(codes.Unavailable, err.Error())
	}
	if err != nil {
		return nil, nil, err
	}
	if r.table != nil {
		ctx = metadata.NewOutgoingContext(ctx, r.editedMetadata())
	}
	c := &call{target: t, route: r}
	return context.WithValue(ctx, callKey{}, c), c, nil
}

// targetOf returns the target that cc has resolved, or nil if it has another scheme or is invalid.
func (b *resolverBuilder) targetOf(cc *grpc.ClientConn) *serviceTarget {
	found, ok := b.targets.Load(cc.Target())
	if !ok && strings.HasPrefix(cc.CanonicalTarget(), Scheme+":") {
		if found, ok = b.targets.Load(cc.CanonicalTarget()); !ok {
			cc.Connect() // a new channel is idle, and has not called Build
			found, _ = b.targets.Load(cc.CanonicalTarget())
		}
	}
	t, _ := found.(*serviceTarget)
	return t
}

func waitsForReady(options []grpc.CallOption) (waits bool) {
	for _, o := range options {
		if o, ok := o.(grpc.FailFastCallOption); ok {
			waits = !o.FailFast
		}
	}
	return waits
}

// withTimeout limits ctx to timeout, if that is positive.
func withTimeout(ctx context.Context, timeout time.Duration) (context.Context, context.CancelFunc) {
	if timeout <= 0 {
		return ctx, func() {}
	}
	return context.WithTimeout(ctx, timeout)
}

func (b *resolverBuilder) interceptUnary(
	ctx context.Context, method string, req, reply any, cc *grpc.ClientConn, invoke grpc.UnaryInvoker, options ...grpc.CallOption,
) error {
	ctx, c, err := b.begin(ctx, cc, method, options)
	if err != nil {
		return err
	} else if c == nil {
		return invoke(ctx, method, req, reply, cc, options...)
	}
	rule := c.rule()
	ctx, cancel := withTimeout(ctx, rule.Timeout)
	defer cancel()
	for failures := 0; ; failures = c.failures() {
		attempt, cancel := withTimeout(ctx, rule.AttemptTimeout)
		latest := invoke(attempt, method, req, reply, cc, options...)
		cancel()
		if latest == nil || rule.Retry == nil {
			return latest
		}
		code := status.Code(latest)
		if c.failures() == failures && code == codes.Unavailable { // no instance was tried, so an earlier error says more
			return cmp.Or(err, latest)
		}
		retryable := code == codes.Unavailable || code == codes.DeadlineExceeded && rule.AttemptTimeout > 0
		if err = latest; !retryable || c.failures() == failures || c.failures() > rule.Retry.Attempts ||
			ctx.Err() != nil || !retry.Sleep(ctx, rule.Retry.Backoff) {
			return err
		}
	}
}

func (b *resolverBuilder) interceptStream(
	ctx context.Context, desc *grpc.StreamDesc, cc *grpc.ClientConn, method string, open grpc.Streamer, options ...grpc.CallOption,
) (grpc.ClientStream, error) {
	ctx, c, err := b.begin(ctx, cc, method, options)
	if err != nil {
		return nil, err
	} else if c == nil || c.table == nil {
		return open(ctx, desc, cc, method, options...)
	}
	rule := c.rule()
	if rule.Retry != nil {
		c.target.router.ReportUnapplied(c.target.service, c.table, c.decision.Entry, "the Go gRPC client retries only unary calls")
	}
	ctx, cancelCall := withTimeout(ctx, rule.Timeout)
	ctx, cancelAttempt := withTimeout(ctx, rule.AttemptTimeout)
	finish := func(error) { cancelAttempt(); cancelCall() }
	stream, err := open(ctx, desc, cc, method, append(slices.Clip(options), grpc.OnFinish(finish))...)
	if err != nil {
		finish(err)
	}
	return stream, err
}
