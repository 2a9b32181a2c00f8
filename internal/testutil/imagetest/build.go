package imagetest

import (
	"archive/tar"
	"bytes"
	"os"
	"os/exec"
	"path/filepath"
	"runtime"
	"strings"

	v1 "github.com/google/go-containerregistry/pkg/v1"
	"github.com/google/go-containerregistry/pkg/v1/empty"
	"github.com/google/go-containerregistry/pkg/v1/mutate"
	"github.com/google/go-containerregistry/pkg/v1/static"
	"github.com/google/go-containerregistry/pkg/v1/types"
)

// Config holds an image's entrypoint, user, environment and other defaults.
type Config = v1.Config

// Layer lists the entries of a layer's archive.
type Layer []Entry

// Entry is a file, directory or link.
type Entry struct {
	tar.Header
	Content []byte
}

// File returns a file that all users can read and execute.
func File(name, content string) Entry {
	return Entry{tar.Header{Typeflag: tar.TypeReg, Name: name, Mode: 0o755}, []byte(content)}
}

// Dir returns a directory with the given mode, whose user and group ID is owner.
func Dir(name string, mode int64, owner int) Entry {
	return Entry{Header: tar.Header{Typeflag: tar.TypeDir, Name: name, Mode: mode, Uid: owner, Gid: owner}}
}

// Symlink returns a symbolic link.
func Symlink(name, target string) Entry {
	return Entry{Header: tar.Header{Typeflag: tar.TypeSymlink, Name: name, Linkname: target}}
}

// Image returns an image for this machine, with the lowest layer first. To save time, the layers are
// not compressed.
func Image(t TB, config Config, layers ...Layer) v1.Image {
	t.Helper()
	img, err := mutate.ConfigFile(empty.Image, &v1.ConfigFile{
		OS: "linux", Architecture: runtime.GOARCH, Config: config, RootFS: v1.RootFS{Type: "layers"},
	})
	check(t, err)
	for _, layer := range layers {
		var archive bytes.Buffer
		w := tar.NewWriter(&archive)
		for _, e := range layer {
			e.Size = int64(len(e.Content))
			check(t, w.WriteHeader(&e.Header))
			_, err := w.Write(e.Content)
			check(t, err)
		}
		check(t, w.Close())
		img, err = mutate.AppendLayers(img, static.NewLayer(archive.Bytes(), types.DockerUncompressedLayer))
		check(t, err)
	}
	return img
}

// Program returns a layer with a local program, installed as target, and its shared libraries.
func Program(t TB, program, target string) Layer {
	t.Helper()
	copyOf := func(from, to string) Entry {
		content, err := os.ReadFile(from)
		check(t, err)
		return File(strings.TrimPrefix(to, "/"), string(content))
	}
	path, err := exec.LookPath(program)
	if err != nil {
		path = "/usr/sbin/" + program // not in an ordinary user's PATH
	}
	layer := Layer{copyOf(path, target)}
	libraries, _ := exec.Command("ldd", path).Output() // fails for a static program
	for word := range strings.FieldsSeq(string(libraries)) {
		if strings.HasPrefix(word, "/") {
			layer = append(layer, copyOf(word, libraryPath(word)))
		}
	}
	return layer
}

// libraryPath returns where the loader finds one of this machine's libraries in an image, which has no ld.so.cache.
func libraryPath(path string) string {
	if strings.HasPrefix(path, "/lib") || strings.HasPrefix(path, "/usr/lib") {
		return path
	}
	return "/usr/lib/" + filepath.Base(path)
}

// Busybox returns a base layer with a shell, common tools, and the user "app", whose ID is 101.
func Busybox(t TB) Layer {
	t.Helper()
	layer := append(Program(t, "busybox", "/bin/busybox"),
		Dir("tmp", 0o1777, 0), Dir("home/app", 0o700, 101),
		File("etc/passwd", "root:x:0:0::/root:/bin/sh\napp:x:101:101::/home/app:/bin/sh\n"),
		File("etc/group", "root:x:0:\napp:x:101:\n"))
	for tool := range strings.FieldsSeq("sh cat echo env grep head hostname httpd id ls nc setsid sleep stty tail test touch wget") {
		layer = append(layer, Symlink("bin/"+tool, "busybox"))
	}
	return layer
}

const nginxConfig = `user app;
pid /tmp/nginx.pid;
error_log /var/log/nginx/error.log notice;
events {}
http {
	access_log off;
	server { listen 80; root /www; }
}
`

// Nginx returns an image that serves /www and behaves like the official one: it starts as root, changes
// the owner of its directories, runs workers as another user, and listens only on port 80.
func Nginx(t TB, content ...Entry) v1.Image {
	t.Helper()
	config := Config{
		Cmd: []string{"nginx", "-g", "daemon off;"}, StopSignal: "SIGQUIT",
		ExposedPorts: map[string]struct{}{"80/tcp": {}},
	}
	nginx := append(Program(t, "nginx", "/usr/sbin/nginx"), File("etc/nginx/nginx.conf", nginxConfig),
		Dir("var/lib/nginx", 0o755, 0), Symlink("var/log/nginx/error.log", "/dev/stderr"))
	return Image(t, config, Busybox(t), nginx, content)
}
