package cgroup

import (
	"crypto/rand"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"unsafe"

	"github.com/opencontainers/cgroups"
	"golang.org/x/sys/unix"
)

// This file limits the ports that a group's processes can bind, with a BPF program on the kernel's bind hooks. These apply
// to every protocol and kind of system call. They need root and a cgroup v2, but none of its controllers.

// PortGroup returns the v2 cgroup in which an instance must run so that [Group.LimitPorts] can restrict the ports that
// it binds. It does not create the cgroup. If h is a v2 hierarchy, this is the cgroup that also enforces the instance's
// memory and CPU limits. If h is v1 or nil, it is a separate one, directly under the root of the v2 mount.
func (h *Hierarchy) PortGroup(instanceID string) Group {
	switch {
	case h != nil && h.unified:
		return h.Group(instanceID)
	case cgroups.IsCgroup2UnifiedMode():
		return Group{filepath.Join(unifiedRoot, "fairlead-"+instanceID)}
	}
	return Group{filepath.Join(unifiedRoot, "unified", "fairlead-"+instanceID)} // where systemd mounts it beside v1
}

// CheckPortLimits returns the reason why this process cannot limit its instances' ports, if any. h may be nil.
func (h *Hierarchy) CheckPortLimits() error {
	if !cgroups.IsCgroup2UnifiedMode() && !cgroups.IsCgroup2HybridMode() {
		return errors.New("cgroup v2 is not mounted")
	}
	if scope, _ := os.ReadFile("/proc/sys/kernel/yama/ptrace_scope"); strings.TrimSpace(string(scope)) == "3" {
		return errors.New("a process cannot be started in a cgroup, because ptrace is disabled")
	}
	g := h.PortGroup("check-" + rand.Text())
	return errors.Join(g.LimitPorts(nil), g.Remove())
}

// instruction is struct bpf_insn.
type instruction struct {
	code, registers uint8 // the destination is in the low bits
	offset          int16
	value           int32
}

// bindFilter returns a program that allows the ports in the inclusive ranges, and no others.
func bindFilter(allowed [][2]int) []instruction {
	const result, context, port, offsetUserPort = 0, 1, 2, 24 // three registers, and a field of struct bpf_sock_addr
	verdict := func(allow int32) []instruction {
		return []instruction{{unix.BPF_ALU64 | unix.BPF_MOV, result, 0, allow}, {code: unix.BPF_JMP | unix.BPF_EXIT}}
	}
	program := []instruction{
		{unix.BPF_LDX | unix.BPF_MEM | unix.BPF_W, context<<4 | port, offsetUserPort, 0},
		{unix.BPF_ALU | unix.BPF_END | unix.BPF_TO_BE, port, 0, 16},
	}
	for _, r := range allowed {
		program = append(program,
			instruction{unix.BPF_JMP | unix.BPF_JLT, port, 3, int32(r[0])}, instruction{unix.BPF_JMP | unix.BPF_JGT, port, 2, int32(r[1])})
		program = append(program, verdict(1)...)
	}
	return append(program, verdict(0)...)
}

// LimitPorts creates a [Hierarchy.PortGroup] unless it exists, and lets its processes bind only the ports in the inclusive
// ranges. The caller must remove the group, even after an error.
func (g Group) LimitPorts(allowed [][2]int) error {
	if err := createDirs(filepath.Dir(g[0]), g[0]); err != nil {
		return err
	}
	dir, err := os.Open(g[0])
	if err != nil {
		return err
	}
	defer dir.Close()
	program := bindFilter(allowed)
	for _, hook := range []uint32{unix.BPF_CGROUP_INET4_BIND, unix.BPF_CGROUP_INET6_BIND} {
		fd, err := bpf(unix.BPF_PROG_LOAD, &struct {
			kind, length uint32
			program      *instruction
			license      *byte
			_            [44]byte
			hook         uint32
		}{kind: unix.BPF_PROG_TYPE_CGROUP_SOCK_ADDR, length: uint32(len(program)), program: &program[0], license: new(byte), hook: hook})
		if err == nil {
			_, err = bpf(unix.BPF_PROG_ATTACH, &[4]uint32{uint32(dir.Fd()), uint32(fd), hook, unix.BPF_F_ALLOW_MULTI})
			unix.Close(fd) // the group keeps the program
		}
		if err != nil {
			return fmt.Errorf("cannot limit the ports of a cgroup: %w", os.NewSyscallError("bpf", err))
		}
	}
	return nil
}

func bpf[T any](command uintptr, attributes *T) (int, error) {
	for {
		result, _, errno := unix.Syscall(unix.SYS_BPF, command, uintptr(unsafe.Pointer(attributes)), unsafe.Sizeof(*attributes))
		if errno == 0 {
			return int(result), nil
		} else if errno != unix.EAGAIN { // a signal has interrupted the verifier
			return 0, errno
		}
	}
}
