package mtls_test

import (
	"fmt"
	"log"
	"net/http"
	"os"

	"github.com/fairlead-platform/fairlead/mtls"
)

func ExampleServerConfig() {
	cfg, err := mtls.ServerConfig("gateway/*", "service/checkout", "host/*", "prober/*")
	if err != nil {
		log.Fatal(err)
	}
	http.HandleFunc("/", func(w http.ResponseWriter, r *http.Request) {
		fmt.Fprintln(w, "Hello,", mtls.Client(r.TLS))
	})
	server := &http.Server{Addr: ":" + os.Getenv("PORT"), TLSConfig: cfg}
	log.Fatal(server.ListenAndServeTLS("", ""))
}
