package container

import (
	"context"
	"encoding/json"
	"fmt"
	"os"
	"os/signal"
	"slices"
	"syscall"

	"github.com/fairlead-platform/fairlead/internal/host/container/userns"
	"github.com/fairlead-platform/fairlead/internal/host/driver"
	"github.com/fairlead-platform/fairlead/internal/host/instancenet"
	"github.com/fairlead-platform/fairlead/internal/host/shim"
)

// This file runs a container's network in a helper process. Without root, that must be in the container's user
// namespace, which the shim cannot enter.
//
// The helper is this same program. It runs from an init function, and the package has few imports, so that the rest of
// the program is never initialized and the helper needs little memory.

const (
	relayName = "fairlead-network"
	// The first argument of each stage. nsenter cannot set the program name.
	stageEnter = "fairlead-enter"
	stageRelay = "fairlead-relay" // the ID of the container's process follows

	readyFD = 3
)

// relayStep returns the step that gives a created container its network.
func relayStep(ref driver.Ref, ids userns.Mapping, cfg instancenet.Config) (_ shim.Step, err error) {
	cmd := hostCommand(ref, relayName, stageRelay, shim.MainPID)
	cmd.Path = shim.ThisProgram
	if ids.Rootless {
		cmd = enterCommand(ref, relayName, nsenterCommand(ids, shim.MainPID), stageRelay, shim.MainPID)
	}
	cmd.Env = append(cmd.Env, []byte("GOMAXPROCS=1"), []byte("GOGC=25"))
	cmd.Input, err = json.Marshal(cfg)
	return shim.Step{Command: cmd, Role: shim.Helper}, err
}

// enterCommand returns a command that runs this program with args, under the nsenter command enter. The program
// is passed as standard input, because its file may have been replaced.
func enterCommand(ref driver.Ref, name string, enter []string, args ...string) shim.Command {
	cmd := hostCommand(ref, slices.Concat([]string{name, stageEnter}, enter, []string{"/proc/self/fd/0"}, args)...)
	cmd.Path = shim.ThisProgram
	return cmd
}

func init() {
	switch args := os.Args; {
	case len(args) > 2 && args[1] == stageEnter:
		fmt.Fprintln(os.Stderr, "cannot run a helper in the container's namespaces:", execWithSelf(args[2:]))
		syscall.Exit(1)
	case len(args) == 3 && args[1] == stageRelay:
		syscall.Exit(runRelay(args[2])) // os.Exit sleeps under the race detector
	}
}

func execWithSelf(args []string) error {
	self, err := syscall.Open(shim.ThisProgram, syscall.O_RDONLY|syscall.O_CLOEXEC, 0)
	if err != nil {
		return err
	}
	if err := syscall.Dup3(self, syscall.Stdin, 0); err != nil {
		return err
	}
	return syscall.Exec(args[0], args, os.Environ())
}

// runRelay is a [shim.Helper]. It returns its exit code.
func runRelay(pid string) int {
	// As for the shim, signals that are meant for the host must not end the instance.
	signal.Ignore(syscall.SIGHUP, syscall.SIGINT, syscall.SIGTERM)
	finish := make(chan os.Signal, 1)
	signal.Notify(finish, shim.FinishSignal)
	_ = os.WriteFile("/proc/self/comm", []byte("instance-relay"), 0) // only for display

	ready := os.NewFile(readyFD, "ready")
	network, err := startRelay(pid)
	if err != nil {
		fmt.Fprint(ready, "cannot create the container's network: ", err)
		return 1
	}
	fmt.Fprint(ready, shim.HelperReady)
	ready.Close()
	<-finish
	network.Drain(context.Background()) // the shim limits the time
	return 0
}

func startRelay(pid string) (*instancenet.Network, error) {
	var cfg instancenet.Config
	input := os.NewFile(inputFD, "settings")
	defer input.Close()
	if err := json.NewDecoder(input).Decode(&cfg); err != nil {
		return nil, err
	}
	namespace, err := instancenet.NamespaceOf(pid)
	if err != nil {
		return nil, err
	}
	return instancenet.Start(namespace, cfg, os.Stderr)
}
