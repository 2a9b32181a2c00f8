package container

import (
	"net/netip"
	"strings"
	"testing"

	v1 "github.com/google/go-containerregistry/pkg/v1"

	"github.com/fairlead-platform/fairlead/internal/schema/workload"
)

func TestCommand_FollowsKubernetesRules(t *testing.T) {
	config := v1.Config{Entrypoint: []string{"entry"}, Cmd: []string{"$(A)"}}
	for _, tc := range []struct{ command, args, want string }{
		{"", "", "entry $(A)"},
		{"", "$(A)", "entry 1"},
		{"run $(A)", "", "run 1"},
		{"run", "$$(A)", "run $(A)"},
	} {
		tmpl := workload.Template{Command: strings.Fields(tc.command), Container: workload.Container{Args: strings.Fields(tc.args)}}
		if got := strings.Join(Command(tmpl, config, map[string]string{"A": "1"}), " "); got != tc.want {
			t.Errorf("%+v: got %q", tc, got)
		}
	}
}

func TestChooseNetwork(t *testing.T) {
	for _, tc := range []struct {
		declared int
		exposed  string
		want     int
	}{
		{0, "", 20000}, {0, "80", 80}, {0, "80/tcp 53/udp", 80}, {0, "80/tcp 443/tcp", 20000}, {8080, "80/tcp", 8080},
	} {
		config := v1.Config{ExposedPorts: map[string]struct{}{}}
		for port := range strings.FieldsSeq(tc.exposed) {
			config.ExposedPorts[port] = struct{}{}
		}
		if got := chooseNetwork(workload.Container{Port: tc.declared}, config, netip.MustParseAddrPort("127.0.0.1:20000")); got.Port != tc.want {
			t.Errorf("%+v: got port %d", tc, got.Port)
		}
	}
}

func TestNetwork_Diagnose(t *testing.T) {
	for listener, want := range map[string]string{"0.0.0.0:80": "--port 80", "127.0.0.1:81": "bind to 0.0.0.0"} {
		got := network{Port: 81}.diagnose([]netip.AddrPort{netip.MustParseAddrPort(listener)})
		if !strings.HasSuffix(got, want) {
			t.Errorf("diagnose(%s) = %q, want the advice %q", listener, got, want)
		}
	}
}

func TestSettingsError_KnowsEachVersionOfRunc(t *testing.T) {
	for message, want := range map[string]bool{
		`environment variable value can't contain null(\x00): "A=\x00"`:                                     true, // 1.1
		`invalid environment variable "A": value contains nul byte (\x00)`:                                  true, // 1.2
		`invalid environment variable "A": contains nul byte (\x00)`:                                        true, // 1.4
		`error mounting "a" to rootfs at "/proc/a": "/proc/a" cannot be mounted because it is inside /proc`: true,
		`error mounting "proc" to rootfs at "/proc": operation not permitted`:                               false,
	} {
		if got := settingsError.MatchString("runc create failed: unable to start container process: error during container init: " + message); got != want {
			t.Errorf("%s: blames the settings = %t", message, got)
		}
	}
}
