package container

import (
	"cmp"
	"encoding/json"
	"os"
	"os/exec"

	"github.com/fairlead-platform/fairlead/internal/base/errcode"
	"github.com/fairlead-platform/fairlead/internal/host/container/userns"
	"github.com/fairlead-platform/fairlead/internal/host/driver"
	"github.com/fairlead-platform/fairlead/internal/host/process"
	"github.com/fairlead-platform/fairlead/internal/host/shim"
)

// toolPath returns the path of a program on the host, or "" if it is not installed. Debian puts runc
// in /usr/sbin, which is not in an ordinary user's PATH.
func toolPath(name string) string {
	for _, candidate := range []string{name, "/usr/sbin/" + name} {
		if path, err := exec.LookPath(candidate); err == nil {
			return path
		}
	}
	return ""
}

// CheckRuntime returns [errcode.Invalid] if a program that all containers need is not installed.
func CheckRuntime() error { return requireTools("runc", "nsenter") }

func requireTools(names ...string) error {
	for _, name := range names {
		if toolPath(name) == "" {
			return errcode.New(errcode.Invalid, "", "containers need the program %s; install it on the host", name)
		}
	}
	return nil
}

func runcCommand(ref driver.Ref, args ...string) []string {
	return append([]string{toolPath("runc"), "--root", bundlePath(ref.StateDir, dirRunc)}, args...)
}

// nsenterCommand returns a prefix that runs a command with root's privileges over the namespaces of
// process pid. args select those to enter.
func nsenterCommand(ids userns.Mapping, pid string, args ...string) []string {
	if ids.Rootless {
		args = append(args, "--user", "--preserve-credentials")
	}
	return append([]string{toolPath("nsenter"), "--target", pid}, args...)
}

// hostCommand returns a command that the shim runs outside the container. It must not get the
// container's environment, which could control it through variables such as LD_PRELOAD.
func hostCommand(ref driver.Ref, args ...string) shim.Command {
	env := map[string]string{"PATH": os.Getenv("PATH"), driver.EnvInstance: ref.ID}
	return shim.Command{Path: args[0], Args: args, Dir: bundlePath(ref.StateDir), Env: process.FormatEnv(env)}
}

// startSteps returns the steps that create a container, connect it, and only then run its program.
func startSteps(spec driver.Spec, b bundle) ([]shim.Step, error) {
	input, err := json.Marshal(b)
	creator := hostCommand(spec.Ref, creatorName)
	creator.Path, creator.Input, creator.Cgroups = shim.ThisProgram, input, spec.Cgroups
	steps := []shim.Step{
		{Command: creator, Role: shim.Main, PIDFile: bundlePath(spec.StateDir, filePID), StopSignal: b.StopSignal, Init: true},
	}
	relay, relayErr := relayStep(spec.Ref, b.IDs, b.Network.config(spec))
	start := hostCommand(spec.Ref, runcCommand(spec.Ref, "start", b.ID)...)
	return append(steps, relay, shim.Step{Command: start, Role: shim.Setup}), cmp.Or(err, relayErr)
}
