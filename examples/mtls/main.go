// Command mtls is a service that Fairlead does not deploy, and that requires client certificates. Run it with
// its identity in $FAIRLEAD_IDENTITY, and set policy.mtls. A deployed service needs only --mtls.
package main

import (
	"fmt"
	"log"
	"net/http"
	"os"
	"time"

	"github.com/fairlead-platform/fairlead/mtls"
)

func main() {
	cfg, err := mtls.ServerConfig()
	if err != nil {
		log.Fatal(err)
	}
	http.HandleFunc("/", func(w http.ResponseWriter, r *http.Request) {
		fmt.Fprintf(w, "Hello, %s\n", mtls.Client(r.TLS))
	})
	server := &http.Server{Addr: ":" + os.Getenv("PORT"), TLSConfig: cfg, ReadHeaderTimeout: 10 * time.Second}
	log.Fatal(server.ListenAndServeTLS("", ""))
}
