package rpc

import (
	"context"
	"strings"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/mvccpb"
	"google.golang.org/grpc"
	"google.golang.org/protobuf/reflect/protodesc"
	"google.golang.org/protobuf/reflect/protoreflect"
	"google.golang.org/protobuf/reflect/protoregistry"
	"google.golang.org/protobuf/types/descriptorpb"
	"google.golang.org/protobuf/types/dynamicpb"

	"github.com/strakeproject/strake/kv/mvcc"
)

// lockMessages describes the messages of the services Lock and Election. Each line has a name, and the
// fields in the order of their numbers.
//
// The generated types are in the module of etcd's server, which is too large a dependency. Generated copies
// would collide with them in a program that has both.
const lockMessages = `
LockRequest      name lease
LockResponse     header key
UnlockRequest    key
UnlockResponse   header
LeaderKey        name key rev lease
CampaignRequest  name lease value
CampaignResponse header leader
ProclaimRequest  leader value
ProclaimResponse header
LeaderRequest    name
LeaderResponse   header kv
ResignRequest    leader
ResignResponse   header`

func describeLocks() protoreflect.MessageDescriptors {
	file := &descriptorpb.FileDescriptorProto{
		Name: new("strake/locks.proto"), Package: new("strake"), Syntax: new("proto3"),
		Dependency: []string{pb.File_rpc_proto.Path(), mvccpb.File_kv_proto.Path()},
	}
	messageTypes := map[string]string{"header": ".etcdserverpb.ResponseHeader", "kv": ".mvccpb.KeyValue", "leader": ".strake.LeaderKey"}
	for line := range strings.Lines(strings.TrimSpace(lockMessages)) {
		words := strings.Fields(line)
		m := &descriptorpb.DescriptorProto{Name: &words[0]}
		for i, name := range words[1:] {
			f := &descriptorpb.FieldDescriptorProto{
				Name: &name, Number: new(int32(i + 1)),
				Label: descriptorpb.FieldDescriptorProto_LABEL_OPTIONAL.Enum(), Type: descriptorpb.FieldDescriptorProto_TYPE_BYTES.Enum(),
			}
			if typeName, ok := messageTypes[name]; ok {
				f.Type, f.TypeName = descriptorpb.FieldDescriptorProto_TYPE_MESSAGE.Enum(), &typeName
			} else if name == "lease" || name == "rev" {
				f.Type = descriptorpb.FieldDescriptorProto_TYPE_INT64.Enum()
			}
			m.Field = append(m.Field, f)
		}
		file.MessageType = append(file.MessageType, m)
	}
	described, err := protodesc.NewFile(file, protoregistry.GlobalFiles)
	if err != nil {
		panic(err) // the description is constant
	}
	return described.Messages()
}

// A message is one of lockMessages.
type message struct{ protoreflect.Message }

func (m message) field(name protoreflect.Name) protoreflect.FieldDescriptor {
	return m.Descriptor().Fields().ByName(name)
}

func (m message) bytes(name protoreflect.Name) []byte { return m.Get(m.field(name)).Bytes() }
func (m message) number(name protoreflect.Name) int64 { return m.Get(m.field(name)).Int() }
func (m message) set(name protoreflect.Name, v any)   { m.Set(m.field(name), protoreflect.ValueOf(v)) }

func (m message) child(name protoreflect.Name) message {
	return message{m.Mutable(m.field(name)).Message()}
}

func (s *Server) registerLocks() {
	described := describeLocks()
	create := func(name string) message {
		return message{dynamicpb.NewMessage(described.ByName(protoreflect.Name(name)))}
	}
	lock := &grpc.ServiceDesc{ServiceName: "v3lockpb.Lock", HandlerType: (*any)(nil)}
	election := &grpc.ServiceDesc{ServiceName: "v3electionpb.Election", HandlerType: (*any)(nil)}
	add := func(service *grpc.ServiceDesc, name string, serve func(ctx context.Context, r, resp message) error) {
		info := &grpc.UnaryServerInfo{FullMethod: "/" + service.ServiceName + "/" + name}
		handler := func(_ any, ctx context.Context, decode func(any) error, intercept grpc.UnaryServerInterceptor) (any, error) {
			r, resp := create(name+"Request"), create(name+"Response")
			if err := decode(r.Interface()); err != nil {
				return nil, err
			}
			return intercept(ctx, r.Interface(), info, func(ctx context.Context, _ any) (any, error) {
				err := serve(ctx, r, resp)
				resp.set("header", s.now().ProtoReflect())
				return resp.Interface(), err
			})
		}
		service.Methods = append(service.Methods, grpc.MethodDesc{MethodName: name, Handler: handler})
	}
	add(lock, "Lock", s.lock)
	add(lock, "Unlock", s.unlock)
	add(election, "Campaign", s.elect)
	add(election, "Proclaim", s.proclaim)
	add(election, "Leader", s.leader)
	add(election, "Resign", s.resign)
	election.Streams = []grpc.StreamDesc{{StreamName: "Observe", ServerStreams: true, Handler: func(_ any, stream grpc.ServerStream) error {
		r := create("LeaderRequest")
		if err := stream.RecvMsg(r.Interface()); err != nil {
			return err
		}
		return observe(stream.Context(), r.bytes("name"), func(leader *mvcc.KeyValue) error {
			resp := create("LeaderResponse")
			resp.set("header", s.now().ProtoReflect())
			resp.set("kv", fromKeyValue(leader).ProtoReflect())
			return stream.SendMsg(resp.Interface())
		})
	}}}
	for folder, service := range map[string]*grpc.ServiceDesc{"/v3/lock/": lock, "/v3/election/": election} {
		s.register(service, s, func(method string) []string { return []string{folder + strings.ToLower(method)} })
	}
}
