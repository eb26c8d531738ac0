package clientv3test

import (
	"context"
	"net"
	"os"
	"strings"
	"syscall"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/mvccpb"
	"google.golang.org/grpc"
)

// floor is the least that a server on grpc-go does for one client: it answers, and flushes each write to a file.
type floor struct {
	pb.UnimplementedKVServer
	log *os.File
}

func serveFloor(file, address string) {
	server := grpc.NewServer(grpc.NumStreamWorkers(1), grpc.StaticStreamWindowSize(1<<20), grpc.StaticConnWindowSize(4<<20))
	pb.RegisterKVServer(server, floor{log: must(os.Create(file))})
	panic(server.Serve(must(net.Listen("tcp", strings.TrimPrefix(clientURL(address), "http://")))))
}

func (f floor) write() error {
	must(f.log.WriteAt([]byte(value), 0))
	return syscall.Fdatasync(int(f.log.Fd()))
}

func (floor) Range(_ context.Context, r *pb.RangeRequest) (*pb.RangeResponse, error) {
	return &pb.RangeResponse{Kvs: []*mvccpb.KeyValue{{Key: r.Key, Value: []byte(value)}}}, nil
}

func (f floor) Put(context.Context, *pb.PutRequest) (*pb.PutResponse, error) {
	return &pb.PutResponse{}, f.write()
}

func (f floor) Txn(context.Context, *pb.TxnRequest) (*pb.TxnResponse, error) {
	return &pb.TxnResponse{}, f.write()
}
