// Command fairlead deploys services and routes clients to their healthy instances.
package main

import (
	"os"

	"github.com/fairlead-platform/fairlead/internal/cli"
	"github.com/fairlead-platform/fairlead/internal/daemon"
)

func main() {
	ctx, cancel := daemon.SignalContext()
	code := cli.Run(ctx, cli.Env{Args: os.Args[1:], Stdout: os.Stdout, Stderr: os.Stderr, Getenv: os.Getenv, Roles: daemon.Roles{}})
	cancel()
	os.Exit(code)
}
