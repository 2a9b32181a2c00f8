package httpresolver_test

import (
	"context"
	"fmt"
	"io"
	"log"
	"net/http"
	"net/http/httptest"
	"os"

	"github.com/fairlead-platform/fairlead/resolver"
	"github.com/fairlead-platform/fairlead/resolver/httpresolver"
	"github.com/fairlead-platform/fairlead/resolver/resolvertest"
)

func ExampleNew() {
	instance := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		fmt.Fprintf(w, "%s %s", r.Host, r.URL.Path)
	}))
	defer instance.Close()
	server, err := resolvertest.Start()
	if err != nil {
		panic(err)
	}
	defer server.Close()
	server.Set("payments", resolvertest.Endpoint("i1", instance.Listener.Addr().String()))
	dir, err := os.MkdirTemp("", "caller")
	if err != nil {
		panic(err)
	}
	defer os.RemoveAll(dir)

	r, err := resolver.Open(context.Background(), server.Config(dir, "payments"))
	if err != nil {
		fmt.Println(err)
		return
	}
	defer r.Close()
	client := &http.Client{Transport: httpresolver.New(r)}
	defer client.CloseIdleConnections()

	resp, err := client.Get("http://payments/pay")
	if err != nil {
		fmt.Println(err)
		return
	}
	defer resp.Body.Close()
	body, err := io.ReadAll(resp.Body)
	fmt.Println(string(body), err)
	// Output: payments /pay <nil>
}

// Endpoints that require mutual TLS are called with it automatically. RequireMTLS also rules out
// plaintext for the service's other endpoints.
func ExampleNew_mutualTLS() {
	r, err := resolver.Open(context.Background(), resolver.Config{
		StateDir: "/var/lib/app", Services: []string{"payments"}, RequireMTLS: []string{"payments"},
	})
	if err != nil {
		log.Fatal(err)
	}
	defer r.Close()
	client := &http.Client{Transport: httpresolver.New(r)}
	resp, err := client.Get("http://payments/balance")
	if err != nil {
		log.Print(err)
		return
	}
	defer resp.Body.Close()
	log.Print("served by ", resp.TLS.PeerCertificates[0].URIs[0])
}
