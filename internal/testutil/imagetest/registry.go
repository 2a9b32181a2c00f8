// Package imagetest builds container images from local files and serves them from docker-registry.
package imagetest

import (
	"fmt"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"sync"
	"syscall"
	"time"

	"github.com/google/go-containerregistry/pkg/authn"
	"github.com/google/go-containerregistry/pkg/name"
	v1 "github.com/google/go-containerregistry/pkg/v1"
	"github.com/google/go-containerregistry/pkg/v1/remote"
	"golang.org/x/crypto/bcrypt"

	"github.com/fairlead-platform/fairlead/internal/schema/workload"
	"github.com/fairlead-platform/fairlead/internal/testutil/porttest"
)

// The account that a private registry accepts.
const (
	Username = "deployer"
	Password = "correct-horse"
)

// TB is the part of testing.TB that the package needs. The benchmarks and the scenario tester implement it too.
type TB interface {
	Helper()
	Fatalf(format string, args ...any)
	Cleanup(func())
	TempDir() string
}

// Registry is a running docker-registry.
type Registry struct {
	// Address is "127.0.0.1:PORT".
	Address string
	// Stop stops the registry before the end of the test.
	Stop func()
}

// StartRegistry starts a registry that needs no credentials.
func StartRegistry(t TB) *Registry {
	t.Helper()
	return start(t, "")
}

// StartPrivateRegistry starts a registry that requires [Username] and [Password].
func StartPrivateRegistry(t TB) *Registry {
	t.Helper()
	hash, err := bcrypt.GenerateFromPassword([]byte(Password), bcrypt.MinCost)
	check(t, err)
	file := filepath.Join(t.TempDir(), "htpasswd")
	check(t, os.WriteFile(file, fmt.Appendf(nil, "%s:%s\n", Username, hash), 0o600))
	return start(t, fmt.Sprintf("auth: {htpasswd: {realm: test, path: %q}}", file))
}

func start(t TB, extraConfig string) *Registry {
	t.Helper()
	address, release, err := porttest.Reserve()
	check(t, err)
	t.Cleanup(release)
	dir := t.TempDir()
	file := filepath.Join(dir, "config.yml")
	const config = "version: 0.1\nstorage: {filesystem: {rootdirectory: %q}}\nhttp: {addr: %q}\n%s\n"
	check(t, os.WriteFile(file, fmt.Appendf(nil, config, dir, address, extraConfig), 0o600))
	cmd := exec.Command("docker-registry", "serve", file)
	cmd.SysProcAttr = &syscall.SysProcAttr{Pdeathsig: syscall.SIGKILL}
	check(t, cmd.Start())
	stop := sync.OnceFunc(func() {
		_ = cmd.Process.Kill()
		_ = cmd.Wait()
	})
	t.Cleanup(stop)
	for deadline := time.Now().Add(time.Minute); ; time.Sleep(10 * time.Millisecond) {
		conn, err := net.Dial("tcp", address)
		if err == nil {
			conn.Close()
			return &Registry{Address: address, Stop: stop}
		}
		if time.Now().After(deadline) {
			t.Fatalf("docker-registry did not start: %v", err)
		}
	}
}

// Manifest is a [v1.Image] or a [v1.ImageIndex].
type Manifest interface {
	remote.Taggable
	Digest() (v1.Hash, error)
}

// Push uploads an image under a name such as "web:1", and returns its full reference and digest.
func (r *Registry) Push(t TB, nameAndTag string, m Manifest) workload.Container {
	t.Helper()
	ref, err := name.ParseReference(r.Address + "/" + nameAndTag)
	check(t, err)
	check(t, remote.Push(ref, m, remote.WithAuth(&authn.Basic{Username: Username, Password: Password})))
	digest, err := m.Digest()
	check(t, err)
	return workload.Container{Image: ref.String(), Digest: digest.String()}
}

// Tag adds a tag to an image of a public registry.
func (r *Registry) Tag(t TB, nameAndTag, newTag string) {
	t.Helper()
	ref, err := name.ParseReference(r.Address + "/" + nameAndTag)
	check(t, err)
	manifest, err := remote.Get(ref)
	check(t, err)
	check(t, remote.Tag(ref.Context().Tag(newTag), manifest))
}

func check(t TB, err error) {
	t.Helper()
	if err != nil {
		t.Fatalf("%v", err)
	}
}
