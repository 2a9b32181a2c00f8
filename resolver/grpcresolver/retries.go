package grpcresolver

import (
	"cmp"
	"context"
	"encoding/json"
	"strings"
	"sync"

	"google.golang.org/grpc"

	"github.com/fairlead-platform/fairlead/resolver"
)

// Retries configures which calls may be retried on another instance.
type Retries struct {
	// Idempotent lists the methods that are safe to retry, as "package.Service/Method", or
	// "package.Service/" for a whole service. If it is empty, none are retried.
	Idempotent []string
	// Attempts is the maximum number of attempts per call, including the first. The default is 2, and
	// values above 5 are treated as 5.
	Attempts int
}

// WithRetries is like [Option], but retries idempotent calls on another instance if they fail with
// Unavailable before any response arrives. If the service's [resolver.RetryBudget] is exhausted, the
// call fails with Unavailable. A call whose connection was lost is retried only as
// [resolver.Resolver.AwaitRetry] allows.
//
//	grpc.NewClient("fairlead:///payments", append(grpcresolver.WithRetries(r, retries), credentials)...)
func WithRetries(r *resolver.Resolver, retries Retries, options ...resolver.Option) []grpc.DialOption {
	return []grpc.DialOption{
		grpc.WithResolvers(&resolverBuilder{r: r, options: options, retries: retries}),
		grpc.WithChainUnaryInterceptor(func(ctx context.Context, method string, req, reply any, cc *grpc.ClientConn, invoke grpc.UnaryInvoker, opts ...grpc.CallOption) error {
			return invoke(context.WithValue(ctx, rpcAttemptsKey{}, &rpcAttempts{}), method, req, reply, cc, opts...)
		}),
		grpc.WithChainStreamInterceptor(func(ctx context.Context, desc *grpc.StreamDesc, cc *grpc.ClientConn, method string, stream grpc.Streamer, opts ...grpc.CallOption) (grpc.ClientStream, error) {
			return stream(context.WithValue(ctx, rpcAttemptsKey{}, &rpcAttempts{}), desc, cc, method, opts...)
		}),
	}
}

// serviceConfig returns the gRPC service config with the balancer and retry policy.
func (r Retries) serviceConfig() string {
	type object = map[string]any
	config := object{"loadBalancingConfig": []object{{balancerName: object{}}}}
	var names []object
	for _, full := range r.Idempotent {
		service, method, _ := strings.Cut(strings.TrimPrefix(full, "/"), "/")
		names = append(names, object{"service": service, "method": method}) // an empty method selects all
	}
	if attempts := cmp.Or(r.Attempts, 2); len(names) > 0 && attempts > 1 {
		config["methodConfig"] = []object{{"name": names, "retryPolicy": object{
			"maxAttempts": min(attempts, 5), "retryableStatusCodes": []string{"UNAVAILABLE"},
			"initialBackoff": "0.01s", "maxBackoff": "0.1s", "backoffMultiplier": 2,
		}}}
	}
	b, _ := json.Marshal(config) // every field is encodable
	return string(b)
}

type rpcAttemptsKey struct{} // context key for an RPC's *rpcAttempts

// rpcAttempts tracks the failed attempts of one RPC.
type rpcAttempts struct {
	mu         sync.Mutex
	exclusions []resolver.Option // excludes the endpoints that failed
	droppedBy  []string          // IDs of the instances that failed without answering
}

// recordFailure excludes the picked endpoint from later attempts.
func (a *rpcAttempts) recordFailure(pick *resolver.Pick, dropped bool) {
	a.mu.Lock()
	defer a.mu.Unlock()
	a.exclusions = append(a.exclusions, pick.Exclude())
	if dropped {
		a.droppedBy = append(a.droppedBy, pick.ID())
	}
}

func (a *rpcAttempts) drops() []string {
	a.mu.Lock()
	defer a.mu.Unlock()
	return a.droppedBy
}

// retryOptions returns the pick options for the next attempt, or nil if no attempt has failed. The
// first option is [resolver.Retry], and the others exclude the failed endpoints.
func (a *rpcAttempts) retryOptions() []resolver.Option {
	a.mu.Lock()
	defer a.mu.Unlock()
	if len(a.exclusions) == 0 {
		return nil
	}
	return append([]resolver.Option{resolver.Retry()}, a.exclusions...)
}
