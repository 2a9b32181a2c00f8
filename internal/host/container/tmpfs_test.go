//go:build integration

package container

import (
	"os"
	"path/filepath"
	"testing"

	"github.com/fairlead-platform/fairlead/internal/host/driver"
	"github.com/fairlead-platform/fairlead/internal/schema/workload"
	"github.com/fairlead-platform/fairlead/internal/testutil/imagetest"
)

func TestDriver_MountOptions(t *testing.T) {
	files := append(imagetest.Busybox(t), imagetest.File("scratch/old", ""), imagetest.File("data/seed", ""))
	d, tmpl := newDriver(t, imagetest.Image(t, imagetest.Config{}, files))
	d.ManagedDir = ManagedVolumes(filepath.Join(filepath.Dir(d.BlockDir), "volumes"))
	must(t, d.ManagedDir.Create("data"))
	tmpl.Volumes = []workload.VolumeMount{{Name: "data", Path: "/data", NoCopy: true}}
	tmpl.Container.Hostname, tmpl.Container.StopSignal = "node1", "SIGUSR1"
	tmpl.Container.EmptyDirs = []string{"/scratch", "/programs", "/frozen"}
	tmpl.Container.Tmpfs = map[string]string{"/scratch": "size=1m,noexec", "/programs": "exec,mode=750,uid=103,gid=104", "/frozen": "ro"}
	c := newContainer(t, d, tmpl, "sh", "-c", `trap "exit 9" USR1; httpd -f -p $PORT & wait`)
	key := filepath.Join(t.TempDir(), "key")
	must(t, os.WriteFile(key, []byte("x"), 0o444))
	c.spec.Mounts = []driver.Mount{{Source: key, Target: "/run/key", Access: workload.FileAccess{Owner: "103:104", Mode: 0o440}}}
	c.start().await(c.listening)
	owner := "103:104"
	if d.IDs.SingleID() {
		owner = "0:0"
	}
	c.check(`grep -q "^tmpfs /scratch tmpfs" /proc/mounts`, `[ $(stat -c %a /scratch) = 1777 ]`,
		`echo "#!/bin/sh" | tee /scratch/run >/programs/run && chmod +x /scratch/run /programs/run`, "/programs/run", "! /scratch/run",
		"! dd if=/dev/zero of=/scratch/big bs=1024 count=2048", "! touch /frozen/a",
		`[ $(stat -c %u:%g/%a /programs) = `+owner+`/750 ]`, `[ $(stat -c %u:%g/%a /run/key) = `+owner+`/440 ]`,
		"[ ! -e /data/seed ] && touch /data/new", `[ $(hostname) = node1 -a $HOSTNAME = node1 ]`)
	must(t, c.Terminate())
	c.wantExit(9, 0)
}
