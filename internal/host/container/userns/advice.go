package userns

import (
	"bytes"
	"fmt"
	"os"
)

// restrictionFile holds 1 if AppArmor denies capabilities in the user namespaces of programs that have no profile,
// as on Ubuntu since 24.04. It does not apply to root.
const restrictionFile = "/proc/sys/kernel/apparmor_restrict_unprivileged_userns"

// Advice says how to let this process use user namespaces, as a clause in the imperative.
func Advice() string {
	restriction, _ := os.ReadFile(restrictionFile) // most kernels lack it
	program, _ := os.Executable()
	return advice(restriction, os.Geteuid(), program)
}

func advice(restriction []byte, uid int, program string) string {
	if uid == 0 || string(bytes.TrimSpace(restriction)) != "1" {
		return "run the host as root with CAP_SYS_ADMIN and CAP_NET_ADMIN, or allow user namespaces (sysctl user.max_user_namespaces)"
	}
	profile := fmt.Sprintf("abi <abi/4.0>, profile fairlead %q flags=(unconfined) { userns, }", program)
	return "run the host as root, or let AppArmor allow it user namespaces: write `" + profile +
		"` to /etc/apparmor.d/fairlead, run `sudo apparmor_parser -r /etc/apparmor.d/fairlead`, and restart the host"
}
