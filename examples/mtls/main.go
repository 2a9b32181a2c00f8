// Command mtls is a service that requires client certificates. Deploy it with --mtls.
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
		fmt.Fprintf(w, "Hello, %s, from %s\n", mtls.Client(r.TLS), os.Getenv("FAIRLEAD_REVISION"))
	})
	server := &http.Server{Addr: ":" + os.Getenv("PORT"), TLSConfig: cfg, ReadHeaderTimeout: 10 * time.Second}
	log.Fatal(server.ListenAndServeTLS("", ""))
}
