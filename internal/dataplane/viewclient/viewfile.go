package viewclient

import (
	"encoding/binary"
	"encoding/json"
	"errors"

	"google.golang.org/protobuf/proto"

	pb "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/internal/dataplane/viewcache"
	"github.com/fairlead-platform/fairlead/internal/model/viewdiff"
	"github.com/fairlead-platform/fairlead/internal/model/wire"
	"github.com/fairlead-platform/fairlead/view"
)

// marshalView encodes a viewcache.ServiceSnapshot as a length-prefixed JSON header followed by the
// view as a full ViewChange. Because the view is stored in its wire format, an upgraded program
// can read fields that the writer did not recognize.
func marshalView(x any) ([]byte, error) {
	s := x.(viewcache.ServiceSnapshot)
	v := s.Received
	s.Received = view.Service{Name: v.Name, Version: v.Version, Epoch: v.Epoch}
	header, err := json.Marshal(s)
	if err != nil {
		return nil, err
	}
	b := append(binary.AppendUvarint(nil, uint64(len(header))), header...)
	return proto.MarshalOptions{}.MarshalAppend(b, wire.ChangeProto(viewdiff.NewChange(nil, &v), v.Epoch))
}

// lazyView is a view file of which only the header is decoded. The rest is decoded on first use,
// because a starting client may load hundreds of files before its first request.
type lazyView struct {
	viewcache.ServiceSnapshot
	content []byte
}

func unmarshalView(body []byte, into any) error {
	length, n := binary.Uvarint(body)
	if n <= 0 || length > uint64(len(body)-n) {
		return errors.New("the header is truncated")
	}
	d := into.(*lazyView)
	d.content = body[n+int(length):]
	return json.Unmarshal(body[n:n+int(length)], &d.ServiceSnapshot)
}

// decode decodes the view and verifies its digest.
func (lv *lazyView) decode() error {
	var p pb.ViewChange
	if err := proto.Unmarshal(lv.content, &p); err != nil {
		return err
	}
	c, err := wire.Change(&p, lv.Received.Version.Region, lv.Received.Epoch)
	if err != nil {
		return err
	}
	v, err := viewdiff.Apply(nil, c)
	if err != nil {
		return err
	}
	lv.Received = *v
	return nil
}
