// The glue only passes these on. guest/job.js has their types.
declare module "hourhand:job/*";
declare module "wasi:cli/*";
