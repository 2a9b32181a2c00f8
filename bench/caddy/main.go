// Command caddy runs Caddy with only the modules needed for reverse proxying. Its argument is a JSON
// configuration file.
package main

import (
	"log"
	"os"
	"os/signal"
	"syscall"

	"github.com/caddyserver/caddy/v2"
	_ "github.com/caddyserver/caddy/v2/modules/caddyhttp"
	_ "github.com/caddyserver/caddy/v2/modules/caddyhttp/reverseproxy"
)

func main() {
	config, err := os.ReadFile(os.Args[1])
	if err != nil {
		log.Fatalf("cannot read the configuration: %v", err)
	}
	if err := caddy.Load(config, true); err != nil {
		log.Fatalf("cannot start Caddy: %v", err)
	}
	signals := make(chan os.Signal, 1)
	signal.Notify(signals, syscall.SIGTERM, syscall.SIGINT)
	<-signals
	if err := caddy.Stop(); err != nil {
		log.Fatalf("cannot stop Caddy: %v", err)
	}
}
