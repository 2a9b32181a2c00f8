package container

import (
	"debug/elf"
	"fmt"
	"os"
	"slices"

	"github.com/opencontainers/runtime-spec/specs-go"

	"github.com/fairlead-platform/fairlead/internal/base/errcode"
	"github.com/fairlead-platform/fairlead/internal/host/container/pid1"
)

// addInit puts the container's program under an init process, if it asks for one. It must follow the checks of the
// program and of the mounts, which concern only the user's own.
func (b *bundle) addInit() {
	if b.Init == "" {
		return
	}
	p := b.Spec.Process
	p.Args, p.Env = pid1.Wrap(p.Args, p.Env)
	b.Spec.Mounts = append(b.Spec.Mounts, specs.Mount{
		Type: "bind", Source: b.Init, Destination: pid1.Path, Options: []string{"bind", "ro", "nosuid", "nodev"},
	})
}

// initExecutable returns the path of this program, provided that any user can run it in any image.
func initExecutable() (string, error) {
	path, err := os.Executable()
	if err != nil {
		return "", err
	}
	program, err := elf.Open(path)
	if err != nil {
		return "", fmt.Errorf("cannot read the program that serves as init: %w", err)
	}
	defer program.Close()
	if slices.ContainsFunc(program.Progs, func(p *elf.Prog) bool { return p.Type == elf.PT_INTERP }) {
		return "", errcode.New(errcode.Invalid, "", "%s is linked dynamically, so it cannot be a container's init; "+
			"install a release on the host, or build it with CGO_ENABLED=0", path)
	}
	if info, err := os.Stat(path); err == nil && info.Mode()&0o001 == 0 {
		return "", errcode.New(errcode.Invalid, "", "a container's user may not run %s as its init; run `chmod a+x %[1]s` on the host", path)
	}
	return path, nil
}
