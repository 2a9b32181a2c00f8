package resolver_test

import (
	"context"
	"errors"
	"fmt"
	"os"

	"github.com/fairlead-platform/fairlead/resolver"
	"github.com/fairlead-platform/fairlead/resolver/resolvertest"
)

func Example() {
	server, dir := exampleServer()
	defer server.Close()
	defer os.RemoveAll(dir)

	r, err := resolver.Open(context.Background(), server.Config(dir, "payments"))
	if err != nil {
		fmt.Println(err)
		return
	}
	defer r.Close()

	pick, err := r.Pick("payments")
	switch {
	case errors.Is(err, resolver.ErrNoView):
		fmt.Println("no view has been received yet")
		return
	case err != nil:
		fmt.Println(err)
		return
	}
	fmt.Println("a request goes to", pick.Address())
	pick.Done(resolver.Good)
	// Output: a request goes to 10.0.0.1:8080
}

// After a restart, the resolver uses its persisted views even if the control plane is unreachable.
func ExampleOpen() {
	server, dir := exampleServer()
	defer server.Close()
	defer os.RemoveAll(dir)
	cfg := server.Config(dir, "payments")
	first, err := resolver.Open(context.Background(), cfg)
	if err != nil {
		fmt.Println(err)
		return
	}
	first.Close()

	server.Stop()
	r, err := resolver.Open(context.Background(), cfg)
	if err != nil {
		fmt.Println(err)
		return
	}
	defer r.Close()
	got, err := r.Resolve("payments")
	if err != nil {
		fmt.Println(err)
		return
	}
	fmt.Println("connected:", got.Connected, "source:", got.Source, "endpoints:", len(got.View.Endpoints))
	// Output: connected: false source: disk endpoints: 1
}

// A retry excludes the failed endpoint and counts against the service's retry budget.
func ExampleRetry() {
	server, dir := exampleServer()
	defer server.Close()
	defer os.RemoveAll(dir)
	r, err := resolver.Open(context.Background(), server.Config(dir, "payments"))
	if err != nil {
		fmt.Println(err)
		return
	}
	defer r.Close()

	pick, err := r.Pick("payments")
	if err != nil {
		fmt.Println(err)
		return
	}
	another := pick.Exclude()
	pick.Done(resolver.Failed)
	_, err = r.Pick("payments", another, resolver.Retry())
	fmt.Println(errors.Is(err, resolver.ErrNoMatch))
	// Output: true
}

// exampleServer returns a test server with one payments instance, and a new state directory.
func exampleServer() (server *resolvertest.Server, dir string) {
	server, err := resolvertest.Start()
	if err != nil {
		panic(err)
	}
	if dir, err = os.MkdirTemp("", "caller"); err != nil {
		panic(err)
	}
	server.Set("payments", resolvertest.Endpoint("i1", "10.0.0.1:8080"))
	return server, dir
}
