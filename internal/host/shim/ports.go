package shim

import (
	"os"
	"slices"
	"syscall"
	"unsafe"
)

// This file keeps an isolated process off the ports of Fairlead, of other instances and of the machine's other
// servers, also while their owners are down. The kernel enforces that; see landlock(7). Where it cannot, the host
// restricts the process's cgroup.

// PortRange is the first and the last port of a range.
type PortRange = [2]int

// Ports lists what a process may bind: Own, the Shared ports that are not Reserved, and a port of the kernel's choice.
type Ports struct {
	Own              int
	Shared, Reserved []PortRange
}

// Allowed returns the ports that p lists, in order. Port 0 stands for the kernel's choice.
func (p *Ports) Allowed() (allowed []PortRange) {
	for port := range 1 << 16 {
		contains := func(r PortRange) bool { return r[0] <= port && port <= r[1] }
		if port != 0 && port != p.Own && (!slices.ContainsFunc(p.Shared, contains) || slices.ContainsFunc(p.Reserved, contains)) {
			continue
		}
		if port > 0 && allowed[len(allowed)-1][1] == port-1 {
			allowed[len(allowed)-1][1] = port
		} else {
			allowed = append(allowed, PortRange{port, port})
		}
	}
	return allowed
}

const (
	// All architectures use these numbers.
	sysIOUringSetup, sysLandlockCreateRuleset, sysLandlockAddRule, sysLandlockRestrictSelf = 425, 444, 445, 446

	landlockQueryVersion, landlockRulePort = 1, 2
	landlockBindTCP, landlockBindUDP       = 1 << 0, 1 << 2
)

// bindRights returns the Landlock rights to bind a port that this kernel can withhold.
func bindRights() uint64 {
	switch version, _, errno := syscall.RawSyscall(sysLandlockCreateRuleset, 0, 0, landlockQueryVersion); {
	case errno != 0 || version < 4 || arch.audit == 0:
		return 0
	case version < 10:
		return landlockBindTCP
	}
	return landlockBindTCP | landlockBindUDP
}

// CanLimitPorts reports for which protocols a shim enforces [Ports] on this kernel.
func CanLimitPorts() (tcp, udp bool) {
	rights := bindRights()
	return rights&landlockBindTCP != 0, rights&landlockBindUDP != 0
}

// enforce applies p to the calling thread and its children, if the kernel can. p may be nil.
func (p *Ports) enforce() error {
	rights := bindRights()
	if p == nil || rights == 0 {
		return nil
	}
	handled := struct{ files, network uint64 }{network: rights}
	ruleset, _, errno := syscall.RawSyscall(sysLandlockCreateRuleset, uintptr(unsafe.Pointer(&handled)), unsafe.Sizeof(handled), 0)
	if errno != 0 {
		return os.NewSyscallError("landlock_create_ruleset", errno)
	}
	defer syscall.Close(int(ruleset))
	for _, r := range p.Allowed() {
		for port := r[0]; port <= r[1]; port++ {
			rule := struct{ rights, port uint64 }{rights, uint64(port)}
			if _, _, errno := syscall.RawSyscall6(sysLandlockAddRule, ruleset, landlockRulePort, uintptr(unsafe.Pointer(&rule)), 0, 0, 0); errno != 0 {
				return os.NewSyscallError("landlock_add_rule", errno)
			}
		}
	}
	if _, _, errno := syscall.RawSyscall(sysLandlockRestrictSelf, ruleset, 0, 0); errno != 0 {
		return os.NewSyscallError("landlock_restrict_self", errno)
	}
	return forbidUncheckedSockets()
}

// forbidUncheckedSockets refuses MPTCP and SMC sockets, which accept TCP connections but which Landlock ignores.
// It also closes the ways to create them that a filter cannot inspect: io_uring and other architectures' calls.
func forbidUncheckedSockets() error {
	const familySMC, protocolSMC, protocolMPTCP, firstX32Call = 43, 256, 262, 1 << 30
	const returnErrno, returnKill = 0x50000, 0x80000000
	program := []syscall.SockFilter{
		load(offsetArch), skip(syscall.BPF_JEQ, arch.audit, 0, 2),
		load(offsetNumber), skip(syscall.BPF_JGE, firstX32Call, 0, 1), verdict(returnKill),
		skip(syscall.BPF_JEQ, sysIOUringSetup, 0, 1), verdict(returnErrno | uint32(syscall.ENOSYS)),
		skip(syscall.BPF_JEQ, syscall.SYS_SOCKET, 0, 6),
		load(offsetArgs), skip(syscall.BPF_JEQ, familySMC, 3, 0),
		load(offsetArgs + 2*8), skip(syscall.BPF_JEQ, protocolSMC, 1, 0), skip(syscall.BPF_JEQ, protocolMPTCP, 0, 1),
		verdict(returnErrno | uint32(syscall.EPROTONOSUPPORT)),
		verdict(returnAllow),
	}
	header := syscall.SockFprog{Len: uint16(len(program)), Filter: &program[0]}
	if _, _, errno := syscall.RawSyscall(uintptr(arch.seccomp), seccompSetModeFilter, flagSpecAllow, uintptr(unsafe.Pointer(&header))); errno != 0 {
		return os.NewSyscallError("seccomp", errno)
	}
	return nil
}
