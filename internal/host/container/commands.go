package container

import (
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
	log := bundlePath(spec.StateDir, fileNetworkLog)
	outbound := hostCommand(spec.Ref, toolPath("slirp4netns"), "--configure", "--cidr", privateSubnet,
		"--mtu=65520", "--enable-sandbox", "--enable-seccomp", "--ready-fd=3", shim.MainPID, "eth0")
	// The sandbox of slirp4netns unmounts everything in its namespace. As root, that would propagate to
	// the machine's own mounts if they are shared, as they are under systemd.
	outbound.PrivateMounts = os.Geteuid() == 0
	steps = append(steps, shim.Step{Command: outbound, Role: shim.Helper, AwaitReady: true, OutputPath: log})
	if b.Network.Port != 0 {
		inbound := hostCommand(spec.Ref, forwarderArgs(
			spec.Addr.String(), b.Network.address().String(), nsenterCommand(b.IDs, shim.MainPID, "--net"))...)
		inbound.Path = shim.ThisProgram
		steps = append(steps, shim.Step{Command: inbound, Role: shim.Helper, AwaitReady: true, OutputPath: log})
	}
	start := hostCommand(spec.Ref, runcCommand(spec.Ref, "start", b.ID)...)
	return append(steps, shim.Step{Command: start, Role: shim.Setup}), err
}
