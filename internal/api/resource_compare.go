package api

import (
	"context"

	pb "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/internal/base/errcode"
)

func (a *resourceAPI) CompareWorkloads(context.Context, *pb.CompareWorkloadsRequest) (*pb.CompareWorkloadsResponse, error) {
	return nil, errcode.New(errcode.Invalid, "", "this server does not compare workloads")
}
