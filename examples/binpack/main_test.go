package main

func Example() {
	main()
	// Output:
	// start render on b
	// start thumbnails on a
	// train cannot be placed: 3 machines considered
	//   3  resource       cpu: needs 4, 0 free on 1 of 3, memory: needs 32.0G, at most 16.0G free  a b c
	// nearest: a, but for resource: memory: needs 32.0G, 15.0G free
	// nearest: b, but for resource: cpu: needs 4, 0 free, memory: needs 32.0G, 4.0G free
	// nearest: c, but for resource: memory: needs 32.0G, 16.0G free
}
