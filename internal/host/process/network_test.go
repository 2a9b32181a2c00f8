package process_test

import (
	"bufio"
	"bytes"
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"io"
	"net"
	"net/netip"
	"os"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/fairlead-platform/fairlead/internal/base/localport"
	"github.com/fairlead-platform/fairlead/internal/host/driver"
	"github.com/fairlead-platform/fairlead/internal/host/instancenet"
	"github.com/fairlead-platform/fairlead/internal/host/process"
	"github.com/fairlead-platform/fairlead/internal/host/shim"
	"github.com/fairlead-platform/fairlead/internal/schema/workload"
	"github.com/fairlead-platform/fairlead/internal/testutil/porttest"
)

const (
	networkProgramFlag = "--network-program"
	uploadSize         = 8 << 20
)

// networkPrograms run as instances. What they print is the instance's log.
var networkPrograms = map[string]func(addresses []string) error{
	// serve tells each client its address. One that sends "close" makes it stop listening.
	"serve": func(addresses []string) error {
		for _, address := range addresses {
			l, err := net.Listen("tcp", address)
			if err != nil {
				return err
			}
			go tellAddresses(l)
		}
		fmt.Println("listening")
		time.Sleep(time.Hour)
		return nil
	},
	"dial": func(addresses []string) error {
		for _, address := range addresses {
			reply, err := exchange("tcp", address, "hello")
			fmt.Println(reply, errors.Is(err, syscall.ECONNREFUSED))
		}
		return nil
	},
	"datagram": func(addresses []string) error {
		reply, err := exchange("udp", addresses[0], strings.Repeat("x", 60001))
		fmt.Println(len(reply))
		return err
	},
	"upload": func(addresses []string) error {
		conn, err := net.Dial("tcp", addresses[0])
		if err == nil {
			_, err = conn.Write(make([]byte, uploadSize))
		}
		return err
	},
}

// runNetworkProgram does not return if the test binary was started as one of networkPrograms.
func runNetworkProgram() {
	if len(os.Args) < 3 || os.Args[1] != networkProgramFlag {
		return
	}
	if err := networkPrograms[os.Args[2]](os.Args[3:]); err != nil {
		fmt.Println(err)
	}
	syscall.Exit(0)
}

func tellAddresses(l net.Listener) {
	for {
		conn, err := l.Accept()
		if err != nil {
			return
		}
		go func() {
			defer conn.Close()
			if request, _ := bufio.NewReader(conn).ReadString('\n'); request == "close\n" {
				l.Close()
			}
			fmt.Fprintln(conn, conn.RemoteAddr().(*net.TCPAddr).IP)
		}()
	}
}

func exchange(network, address, request string) (string, error) {
	conn, err := net.Dial(network, address)
	if err != nil {
		return "", err
	}
	return exchangeOn(conn, request)
}

func exchangeOn(conn net.Conn, request string) (string, error) {
	defer conn.Close()
	_ = conn.SetDeadline(time.Now().Add(time.Minute))
	fmt.Fprintln(conn, request)
	reply, err := bufio.NewReaderSize(conn, 1<<16).ReadString('\n')
	return strings.TrimSpace(reply), err
}

// networked is an instance that runs one of networkPrograms.
type networked struct {
	driver.Instance
	t    *testing.T
	spec driver.Spec
}

func newNetworked(t *testing.T) *networked {
	dir := t.TempDir()
	return &networked{t: t, spec: driver.Spec{Workload: "web", Ref: driver.Ref{
		ID: rand.Text(), Addr: netip.MustParseAddrPort(porttest.Free(t)), Dir: dir, StateDir: dir, LogPath: dir + "/log", LogLimits: shim.LogLimits{FileBytes: 1 << 20},
	}}}
}

func (n *networked) start(args ...string) *networked {
	self, err := os.Executable()
	if err != nil {
		n.t.Fatal(err)
	}
	n.spec.Template = workload.Template{Command: append([]string{self, networkProgramFlag}, args...)}
	if n.Instance, err = new(process.Driver).Start(n.t.Context(), n.spec); err != nil {
		n.t.Fatal(err)
	}
	return n
}

// serve starts the program "serve", and waits until its main port is open.
func (n *networked) serve(further ...string) {
	n.start(append([]string{"serve", fmt.Sprint(":", n.spec.Addr.Port())}, further...)...)
	n.t.Cleanup(func() {
		_ = n.Kill()
		_, _ = n.Wait(context.Background())
	})
	n.await("the program listens", func() bool { return strings.Contains(n.log(), "listening") && n.CheckListening(false).Listening })
}

func (n *networked) await(what string, holds func() bool) {
	n.t.Helper()
	for deadline := time.Now().Add(time.Minute); !holds(); time.Sleep(5 * time.Millisecond) {
		if time.Now().After(deadline) {
			n.t.Fatalf("timed out waiting until %s; log: %s", what, n.log())
		}
	}
}

func (n *networked) log() string {
	text, _ := os.ReadFile(n.spec.LogPath)
	return string(text)
}

// wantOutput waits for the exit, and checks that the log has each of the lines.
func (n *networked) wantOutput(lines ...string) {
	n.t.Helper()
	if _, err := n.Wait(n.t.Context()); err != nil {
		n.t.Fatal(err)
	}
	rest := n.log()
	for _, line := range lines {
		var found bool
		if _, rest, found = strings.Cut(rest, line+"\n"); !found {
			n.t.Fatalf("the log lacks %q:\n%s", line, n.log())
		}
	}
}

func isRefused(address string) bool {
	_, err := exchange("tcp", address, "hello")
	return errors.Is(err, syscall.ECONNREFUSED)
}

func portOf(address string) uint16 { return netip.MustParseAddrPort(address).Port() }

func TestNetwork_OpensOnlyTheAssignedAndSharedPorts(t *testing.T) {
	n, private, shared := newNetworked(t), porttest.Free(t), porttest.Free(t)
	n.spec.Network.SharedPorts = []instancenet.PortRange{{First: portOf(shared), Last: portOf(shared)}}
	n.serve(private, shared)
	for _, address := range []string{n.spec.Addr.String(), shared} {
		if _, err := exchange("tcp", address, "hello"); err != nil {
			t.Errorf("%s: %v", address, err)
		}
	}
	for _, address := range []string{private, fmt.Sprint("127.0.0.2:", n.spec.Addr.Port())} {
		if !isRefused(address) {
			t.Errorf("%s is open", address)
		}
	}
	conn, err := driver.NetworkOf(n.Instance).DialPort(t.Context(), portOf(private))
	if err == nil {
		_, err = exchangeOn(conn, "hello")
	}
	if err != nil {
		t.Errorf("the host cannot reach a further port: %v", err)
	}
}

func TestNetwork_UnpublishedPortIsClosedOnTheMachine(t *testing.T) {
	n := newNetworked(t)
	n.spec.Unpublished = true
	n.serve()
	if !isRefused(n.spec.Addr.String()) {
		t.Error("the port is open")
	}
	if _, err := localport.Dial(t.Context(), n.spec.Addr); !errors.Is(err, localport.ErrUnannounced) {
		t.Errorf("a gateway's direct connection: %v, want none", err)
	}
}

func TestNetwork_ProcessSeesItsClientsAddress(t *testing.T) {
	n := newNetworked(t)
	n.serve()
	conn, err := (&net.Dialer{LocalAddr: &net.TCPAddr{IP: net.IPv4(127, 0, 0, 9)}}).Dial("tcp", n.spec.Addr.String())
	if err != nil {
		t.Fatal(err)
	}
	if seen, err := exchangeOn(conn, "hello"); seen != "127.0.0.9" {
		t.Errorf("the program saw %q: %v", seen, err)
	}
}

func TestNetwork_PortClosesWithTheProgramsListener(t *testing.T) {
	n := newNetworked(t)
	n.serve()
	direct, err := localport.Dial(t.Context(), n.spec.Addr)
	if err != nil {
		t.Fatal(err)
	}
	if _, err := exchangeOn(direct, "close"); err != nil {
		t.Fatal(err)
	}
	n.await("connections are refused, and not reset", func() bool { return isRefused(n.spec.Addr.String()) })
}

func TestNetwork_TakenPortIsExplained(t *testing.T) {
	n := newNetworked(t)
	squatter, err := net.Listen("tcp", n.spec.Addr.String())
	if err != nil {
		t.Fatal(err)
	}
	defer squatter.Close()
	n.start("serve", n.spec.Addr.String())
	n.await("the check names the cause", func() bool {
		state := n.CheckListening(true)
		return !state.Listening && strings.Contains(state.Detail, "address already in use")
	})
	_ = n.Kill()
	n.wantOutput()
}

func TestNetwork_ProcessUsesTheMachinesServersButNotFairleads(t *testing.T) {
	var addresses []string
	for range 2 {
		l, err := net.Listen("tcp", "127.0.0.1:0")
		if err != nil {
			t.Fatal(err)
		}
		defer l.Close()
		go tellAddresses(l)
		addresses = append(addresses, l.Addr().String())
	}
	database, ops := addresses[0], addresses[1]
	announcement, err := localport.Announce(netip.MustParseAddrPort(ops), localport.Server{})
	if err != nil {
		t.Fatal(err)
	}
	defer announcement.Close()
	newNetworked(t).start("dial", database, porttest.Free(t), ops).wantOutput("127.0.0.1 false", " true", "--host-access loopback", " true")

	allowed := newNetworked(t)
	allowed.spec.Network.Access.Loopback = true
	allowed.start("dial", ops).wantOutput("127.0.0.1 false")
}

func TestNetwork_RelaysDatagrams(t *testing.T) {
	echo, err := net.ListenPacket("udp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer echo.Close()
	go func() {
		buf := make([]byte, 1<<16)
		if size, from, err := echo.ReadFrom(buf); err == nil {
			_, _ = echo.WriteTo(buf[1:size], from)
		}
	}()
	newNetworked(t).start("datagram", echo.LocalAddr().String()).wantOutput("60000")
}

func TestNetwork_DeliversWhatAProgramWroteBeforeItExited(t *testing.T) {
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer l.Close()
	n := newNetworked(t).start("upload", l.Addr().String())
	conn, err := l.Accept()
	if err != nil {
		t.Fatal(err)
	}
	defer conn.Close()
	var received bytes.Buffer
	for p, _ := process.Stat(n.PID()); p.PID != 0 && !p.Exited(); p, _ = process.Stat(n.PID()) { // keeps all buffers full
		_, _ = io.CopyN(&received, conn, 32<<10)
	}
	_, err = io.Copy(&received, conn)
	if n.wantOutput(); err != nil || received.Len() != uploadSize {
		t.Errorf("received %d of %d bytes: %v", received.Len(), uploadSize, err)
	}
}
