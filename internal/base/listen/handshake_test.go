package listen

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"net"
	"strings"
	"syscall"
	"testing"
)

func TestHandshake_DisconnectIsNotAWarning(t *testing.T) {
	for err, warns := range map[error]bool{
		fmt.Errorf("read: %w", io.EOF):                                false,
		&net.OpError{Op: "read", Net: "tcp", Err: syscall.ECONNRESET}: false,
		errors.New("tls: bad certificate"):                            true,
	} {
		var log bytes.Buffer
		ours, theirs := net.Pipe()
		s := &dispatcher{Splitter: Splitter{Log: slog.New(slog.NewTextHandler(&log, nil))}, ctx: context.Background()}
		s.handshakeFailed(&handshakeConn{Conn: ours}, err)
		theirs.Close()
		if strings.Contains(log.String(), "level=WARN") != warns {
			t.Errorf("%v: logged %q", err, log.String())
		}
	}
}
