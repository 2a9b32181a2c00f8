// Package seaweedfs builds the command line of a SeaweedFS S3 server on loopback. Unlike package
// s3test, it needs neither a test nor the AWS SDK.
package seaweedfs

import (
	"net"
	"os/exec"
	"path/filepath"
	"syscall"
)

// Command returns a command that serves S3 at address and keeps its files in dir, whose path must be
// short enough for sockets. freeAddress supplies the addresses of the server's internal listeners.
func Command(dir, address string, freeAddress func() string, flags ...string) *exec.Cmd {
	port := func(address string) string {
		_, p, _ := net.SplitHostPort(address)
		return p
	}
	args := []string{
		"server", "-dir=" + dir, "-ip=127.0.0.1", "-ip.bind=127.0.0.1", "-master.telemetry=false", "-master.peers=none",
		"-master.volumeSizeLimitMB=64", "-volume.max=1000", "-volume.minFreeSpace=0", "-filer.localSocket=" + filepath.Join(dir, "filer.sock"),
		"-s3", "-s3.port=" + port(address), "-s3.port.iceberg=0", "-s3.localSocket=" + filepath.Join(dir, "s3.sock"),
	}
	for _, name := range []string{"master.port", "master.port.grpc", "volume.port", "volume.port.grpc", "filer.port", "filer.port.grpc", "s3.port.grpc"} {
		args = append(args, "-"+name+"="+port(freeAddress()))
	}
	cmd := exec.Command("weed", append(args, flags...)...)
	cmd.Dir, cmd.Env = dir, []string{"TMPDIR=" + dir, "HOME=" + dir}
	cmd.SysProcAttr = &syscall.SysProcAttr{Pdeathsig: syscall.SIGKILL}
	return cmd
}
