package ssh

import (
	"bufio"
	"bytes"
	"cmp"
	"context"
	"errors"
	"io"
	"net"
	"strings"
)

// greeting precedes the tunnel's data. Whatever the account's login scripts print comes before it.
const greeting = "fairlead tunnel 1\n"

// Dial runs words on the server, which must call [Serve], and returns the connection that they offer. ctx limits only the
// time to connect.
func (d Destination) Dial(ctx context.Context, words ...string) (net.Conn, error) {
	lifetime, end := context.WithCancel(context.WithoutCancel(ctx))
	defer context.AfterFunc(ctx, end)()
	var stderr bytes.Buffer
	cmd := d.command(lifetime, words...)
	cmd.Stderr = &stderr
	stdin, stdinErr := cmd.StdinPipe()
	stdout, stdoutErr := cmd.StdoutPipe()
	if err := cmp.Or(stdinErr, stdoutErr, cmd.Start()); err != nil {
		end()
		return nil, d.explain(err, "")
	}
	received := bufio.NewReader(stdout)
	if !skipToGreeting(received) {
		err := cmp.Or(cmd.Wait(), errors.New("the server's command printed no greeting"))
		end()
		return nil, cmp.Or(ctx.Err(), d.explain(err, stderr.String()))
	}

	near, far := net.Pipe()
	go func() {
		_, _ = io.Copy(stdin, far) // either end may close first
		end()
	}()
	go func() {
		_, _ = io.Copy(far, received)
		far.Close()
		_ = cmd.Wait() // the user of the connection reports its loss
	}()
	return near, nil
}

func skipToGreeting(r *bufio.Reader) bool {
	for {
		line, err := r.ReadString('\n')
		if err != nil {
			return false
		}
		if strings.HasSuffix(line, greeting) {
			return true
		}
	}
}

// Serve offers conn to the caller of [Destination.Dial], until either closes it.
func Serve(conn net.Conn, stdin io.Reader, stdout io.Writer) error {
	defer conn.Close()
	if _, err := io.WriteString(stdout, greeting); err != nil {
		return err
	}
	go func() {
		_, _ = io.Copy(conn, stdin)
		conn.Close()
	}()
	if _, err := io.Copy(stdout, conn); !errors.Is(err, net.ErrClosed) {
		return err
	}
	return nil
}
