package grpcresolver

import (
	"cmp"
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

// WithRetries is like [DialOptions], but retries idempotent calls on another instance if they fail with
// Unavailable before any response arrives. If the service's [resolver.RetryBudget] is exhausted, the
// call fails with Unavailable. A call whose connection was lost is retried only as
// [resolver.Resolver.AwaitRetry] allows.
//
//	grpc.NewClient("fairlead:///payments", append(grpcresolver.WithRetries(r, retries), credentials)...)
func WithRetries(r *resolver.Resolver, retries Retries, options ...resolver.Option) []grpc.DialOption {
	b := &resolverBuilder{r: r, options: options, retries: retries, intercepted: true}
	return []grpc.DialOption{
		grpc.WithResolvers(b), grpc.WithChainUnaryInterceptor(b.interceptUnary), grpc.WithChainStreamInterceptor(b.interceptStream),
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

type callKey struct{} // context key for an RPC's *call

// call passes an RPC's route from the interceptor to the picker, and tracks its failed attempts.
type call struct {
	*route
	target *serviceTarget

	mu         sync.Mutex
	exclusions []resolver.Option // excludes the endpoints that failed
	droppedBy  []string          // IDs of the instances that failed without answering
	paidFor    int               // the number of exclusions when the latest retry was allowed
}

// recordFailure excludes the picked endpoint from later attempts.
func (c *call) recordFailure(pick *resolver.Pick, dropped bool) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.exclusions = append(c.exclusions, pick.Exclude())
	if dropped {
		c.droppedBy = append(c.droppedBy, pick.ID())
	}
}

func (c *call) failures() int {
	c.mu.Lock()
	defer c.mu.Unlock()
	return len(c.exclusions)
}

// nextAttempt returns the options that exclude the failed endpoints, and the instances that dropped the call. isNew
// is set only for the first pick after a failure; grpc-go repeats picks while it waits for a connection.
func (c *call) nextAttempt() (exclusions []resolver.Option, droppedBy []string, isNew bool) {
	c.mu.Lock()
	defer c.mu.Unlock()
	isNew, c.paidFor = len(c.exclusions) > c.paidFor, len(c.exclusions)
	return c.exclusions, c.droppedBy, isNew
}
